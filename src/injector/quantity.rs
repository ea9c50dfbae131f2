//! Parses amounts of CPU and memory in the syntax of Kubernetes: `250m`, `64Mi`, `1.5`.

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quantity {
    /// The text as the user wrote it.
    pub(super) text: String,
    /// The amount in billionths of a CPU or byte, rounded up as Kubernetes does.
    pub(super) nanos: u128,
}

/// An amount of storage in bytes, rounded up. `None` if the text is not supported.
pub fn bytes(text: &str) -> Option<u128> {
    Quantity::parse(text).map(|quantity| quantity.nanos.div_ceil(NANOS_PER_UNIT))
}

const NANOS_PER_UNIT: u128 = 1_000_000_000;
/// With this many digits and the greatest suffix, the amount still fits into 128 bits.
const DIGITS_MAX: usize = 15;

/// Each suffix with its value in billionths.
const SUFFIXES: &[(&str, u128)] = &[
    ("", NANOS_PER_UNIT),
    ("m", NANOS_PER_UNIT / 1_000),
    ("k", NANOS_PER_UNIT * 1_000),
    ("M", NANOS_PER_UNIT * 1_000_000),
    ("G", NANOS_PER_UNIT * 1_000_000_000),
    ("T", NANOS_PER_UNIT * 1_000_000_000_000),
    ("Ki", NANOS_PER_UNIT << 10),
    ("Mi", NANOS_PER_UNIT << 20),
    ("Gi", NANOS_PER_UNIT << 30),
    ("Ti", NANOS_PER_UNIT << 40),
];

impl Quantity {
    /// Returns `None` for invalid and negative amounts. Exponents and the suffixes `n`, `u`, `P` and `E` are not supported,
    /// because no sidecar needs them.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let end = text
            .find(|c: char| !(c.is_ascii_digit() || c == '.'))
            .unwrap_or(text.len());
        let (number, suffix) = text.split_at(end);
        let (_, unit) = SUFFIXES.iter().find(|(name, _)| *name == suffix)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = format!("{whole}{fraction}");
        if digits.is_empty() || digits.len() > DIGITS_MAX {
            return None;
        }
        let digits: u128 = digits.parse().ok()?;
        let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
        Some(Self {
            text: text.to_owned(),
            nanos: (digits * unit).div_ceil(scale),
        })
    }

    /// An amount of memory in MiB, rounded up.
    pub(super) fn mebibytes(&self) -> u128 {
        self.nanos.div_ceil(NANOS_PER_UNIT << 20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nanos(text: &str) -> Option<u128> {
        Quantity::parse(text).map(|quantity| quantity.nanos)
    }

    #[test]
    fn equal_amounts_may_be_written_differently() {
        for (left, right) in [
            ("0.25", "250m"),
            ("1", "1000m"),
            ("1.5Gi", "1536Mi"),
            ("64M", "64000k"),
            ("1.", "1"),
            (".5", "500m"),
        ] {
            assert!(nanos(left).is_some(), "{left}");
            assert_eq!(nanos(left), nanos(right), "{left} {right}");
        }
    }

    #[test]
    fn invalid_amounts_are_rejected() {
        for text in [
            "",
            ".",
            "m",
            "-1",
            "+1",
            "1 Mi",
            "1mi",
            "1MB",
            "1..2",
            "1.2.3",
            "Mi",
            "1e3",
            "0x1",
            "1234567890123456",
            "١",
        ] {
            assert_eq!(nanos(text), None, "{text}");
        }
        assert!(nanos("999999999999999Ti").is_some());
    }
}
