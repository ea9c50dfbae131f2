//! Limits `[...]` and `{...}` before the parser runs. The parser reads the whole file before it checks anything, in a time
//! that grows with the square of the depth.

use crate::limits::{YAML_DEPTH_MAX, YAML_VALUES_MAX};

pub(super) fn too_deep() -> String {
    format!("nested more than {YAML_DEPTH_MAX} levels deep")
}

pub(super) fn too_many() -> String {
    format!("more than {YAML_VALUES_MAX} values")
}

/// An estimate that skips comments and texts. The exact limits are checked after parsing.
pub(super) fn check(text: &str) -> Result<(), String> {
    let (mut depth, mut values) = (0_usize, 0);
    for (line, number) in text.lines().zip(1_usize..) {
        let mut bytes = line.bytes();
        // The last byte that is not blank. A line starts like a list item.
        let (mut last, mut is_after_blank) = (b'-', true);
        while let Some(byte) = bytes.next() {
            let starts_value =
                b"[{".contains(&last) || (b",:-?".contains(&last) && (is_after_blank || depth > 0));
            match byte {
                b'#' if is_after_blank => break,
                b'"' | b'\'' if starts_value => skip_quoted(&mut bytes, byte),
                b'[' | b'{' if starts_value => {
                    depth += 1;
                    values += 1;
                }
                b']' | b'}' => depth = depth.saturating_sub(1),
                b',' if depth > 0 => values += 1,
                _ => {}
            }
            if depth > YAML_DEPTH_MAX {
                return Err(format!("{} at line {number}", too_deep()));
            }
            is_after_blank = byte.is_ascii_whitespace();
            if !is_after_blank {
                last = byte;
            }
        }
        if values > YAML_VALUES_MAX {
            return Err(format!("{} at line {number}", too_many()));
        }
    }
    Ok(())
}

fn skip_quoted(bytes: &mut impl Iterator<Item = u8>, quote: u8) {
    while let Some(byte) = bytes.next()
        && byte != quote
    {
        if byte == b'\\' && quote == b'"' {
            bytes.next();
        }
    }
}
