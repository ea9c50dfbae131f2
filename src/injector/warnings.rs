//! Collects the warnings that `kubectl` shows to the user who creates a pod. Their number and length are limited, because
//! they may quote any text of the user.

use std::fmt::Display;

/// The API server may cut longer warnings.
const WARNING_CHARS_MAX: usize = 250;
/// The API server keeps only 4 KiB of warnings in a response.
const WARNINGS_MAX: usize = 12;
const QUOTE_CHARS_MAX: usize = 60;

#[derive(Debug, Default)]
pub(super) struct Warnings(Vec<String>);

impl Warnings {
    /// Does nothing if there are too many warnings already.
    pub(super) fn add(&mut self, text: impl Display) {
        if self.0.len() < WARNINGS_MAX {
            self.0
                .push(truncate(&format!("sidelock: {text}"), WARNING_CHARS_MAX));
        }
    }

    /// For an annotation whose value is ignored.
    pub(super) fn add_invalid(&mut self, name: &str, value: &str, reason: impl Display) {
        let value = quoted(value);
        self.add(format_args!(
            "annotation {name} ignored: {value} is invalid: {reason}"
        ));
    }

    pub(super) fn into_lines(self) -> Vec<String> {
        self.0
    }
}

/// The text of a user in quotation marks, shortened if it is long.
pub(super) fn quoted(text: &str) -> String {
    truncate(&format!("{text:?}"), QUOTE_CHARS_MAX)
}

/// Also replaces control characters by spaces.
fn truncate(text: &str, chars_max: usize) -> String {
    let one_line = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    if text.chars().count() <= chars_max {
        return one_line.collect();
    }
    let mut short: String = one_line.take(chars_max - 1).collect();
    short.push('…');
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_and_length_of_warnings_are_limited() {
        let mut warnings = Warnings::default();
        for _ in 0..100 {
            warnings.add("é\n".repeat(1_000));
        }
        let lines = warnings.into_lines();
        assert_eq!(lines.len(), WARNINGS_MAX);
        for line in lines {
            assert_eq!(line.chars().count(), WARNING_CHARS_MAX);
            assert!(!line.contains('\n'), "{line}");
        }
    }

    #[test]
    fn quotes_are_escaped() {
        assert_eq!(quoted("a\"b\r"), r#""a\"b\r""#);
    }
}
