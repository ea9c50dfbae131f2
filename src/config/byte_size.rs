//! Amounts of memory in options and messages.

use std::fmt;

/// A smaller limit probably lacks its unit.
const LIMIT_MIN: u64 = 1 << 20;
const LIMIT_MAX: u64 = 1 << 50;

const UNITS: [(&str, u64); 9] = [
    ("", 1),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

/// The value of an option that limits memory. `None` if the user wants no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteLimit(pub Option<u64>);

/// Parses `none`, or a size such as `64Mi`, `64 MiB`, `1.5G` or `1048576`.
pub fn parse_limit(text: &str) -> Result<ByteLimit, String> {
    let text = text.trim().to_ascii_lowercase();
    if text == "none" {
        return Ok(ByteLimit(None));
    }
    match parse_size(&text) {
        Some(bytes @ LIMIT_MIN..=LIMIT_MAX) => Ok(ByteLimit(Some(bytes))),
        Some(_) => Err("expected 1Mi to 1024Ti, or none".to_owned()),
        None => Err("expected a size such as 64Mi, 1.5Gi or 500M, or none".to_owned()),
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let text = text.strip_suffix('b').unwrap_or(text);
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let (_, factor) = UNITS.iter().find(|(it, _)| *it == &text[number.len()..])?;
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let bytes = digits.checked_mul((*factor).into())? / scale;
    Some(u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// Displays bytes for people, rounded down: `512 B`, `3.5 KiB`, `80 MiB`.
#[derive(Debug, Clone, Copy)]
pub struct HumanBytes(pub u64);

impl fmt::Display for HumanBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
        let found = units.into_iter().find(|(_, shift)| self.0 >> shift > 0);
        let (unit, shift) = found.unwrap_or(("B", 0));
        match (u128::from(self.0) * 10) >> shift {
            tenths if tenths % 10 == 0 => write!(f, "{} {unit}", tenths / 10),
            tenths => write!(f, "{}.{} {unit}", tenths / 10, tenths % 10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("64Mi", Some(64 << 20)),
            (" 64 MiB\r\n", Some(64 << 20)),
            ("1.5Gi", Some(3 << 29)),
            ("500M", Some(500_000_000)),
            ("2gb", Some(2_000_000_000)),
            ("1048576", Some(1 << 20)),
            ("None", None),
        ] {
            assert_eq!(parse_limit(text), Ok(ByteLimit(bytes)), "{text}");
        }
        let huge = "9".repeat(30);
        for text in ["", "Mi", "128", "0", "-1Gi", "1.2.3G", "12Xi", "½G", &huge] {
            assert!(parse_limit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_shown_in_binary_units() {
        let shown = [0, 512, 3_584, 80 << 20, 3 << 29].map(|it| HumanBytes(it).to_string());
        assert_eq!(shown, ["0 B", "512 B", "3.5 KiB", "80 MiB", "1.5 GiB"]);
    }
}
