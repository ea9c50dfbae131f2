//! Reads the numbers of a policy. The errors describe values as people write them in JSON or YAML.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, Unexpected, Visitor};

use sidelock_config::duration;

/// A whole number.
struct Count(u32);

/// A whole number of milliseconds, or a text such as `1h`.
struct Millis(u32);

impl<'de> Deserialize<'de> for Count {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberVisitor::Count).map(Self)
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_any(NumberVisitor::Millis)
            .map(Self)
    }
}

pub(crate) fn count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    Ok(Count::deserialize(deserializer)?.0)
}

pub(crate) fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    Ok(Millis::deserialize(deserializer)?.0)
}

pub(crate) fn optional_count<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u32>, D::Error> {
    Ok(Option::<Count>::deserialize(deserializer)?.map(|it| it.0))
}

pub(crate) fn optional_millis<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u32>, D::Error> {
    Ok(Option::<Millis>::deserialize(deserializer)?.map(|it| it.0))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NumberVisitor {
    Count,
    Millis,
}

impl NumberVisitor {
    fn refuse<E: de::Error>(self, found: impl fmt::Display) -> E {
        E::invalid_value(Unexpected::Other(&found.to_string()), &self)
    }

    fn whole<E: de::Error>(
        self,
        number: impl TryInto<u32> + fmt::Display + Copy,
    ) -> Result<u32, E> {
        number.try_into().map_err(|_| self.refuse(number))
    }
}

impl Visitor<'_> for NumberVisitor {
    type Value = u32;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count => write!(f, "a whole number from 0 to {}", u32::MAX),
            Self::Millis => f.write_str(
                "a whole number of milliseconds, or a time with a unit such as 30s, 5m, 1h or 7d, up to 31d",
            ),
        }
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u32, E> {
        self.whole(number)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u32, E> {
        self.whole(number)
    }

    fn visit_u128<E: de::Error>(self, number: u128) -> Result<u32, E> {
        self.whole(number)
    }

    fn visit_i128<E: de::Error>(self, number: i128) -> Result<u32, E> {
        self.whole(number)
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<u32, E> {
        Err(self.refuse(format_args!("{number:?}")))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u32, E> {
        // Without a unit, options mean seconds and these fields milliseconds.
        let is_time = self == Self::Millis && text.ends_with(char::is_alphabetic);
        match duration::parse_min_hold(text).ok().filter(|_| is_time) {
            // Rounded, because the parser counts in floating point.
            Some(time) => self.whole((time.as_micros() + 500) / 1_000),
            None => Err(self.refuse(format_args!("{text:?}"))),
        }
    }
}
