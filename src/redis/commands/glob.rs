//! The patterns of `SCAN` and `KEYS`. Libraries for file names differ from Redis about `**`, braces and open brackets, and
//! braces are common in the names of locks.

/// The start of a pattern that has no special characters.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..end.unwrap_or(pattern.len())]
}

/// Takes at most as many steps as the product of both lengths.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Where to continue if the last star must take one more byte.
    let mut retry = None;
    while let [byte, text_rest @ ..] = text {
        if let [b'*', rest @ ..] = pattern {
            (pattern, retry) = (rest, Some((pattern, text_rest)));
        } else if let Some(rest) = match_byte(pattern, *byte) {
            (pattern, text) = (rest, text_rest);
        } else if let Some(place) = retry {
            (pattern, text) = place;
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The rest of the pattern, if its first element matches the byte.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member, rest)
        }
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    is_match.then_some(rest)
}

fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (first, last, rest) = match class {
            [] => return (is_member, class),
            [b']', rest @ ..] => return (is_member, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*first..=*last).contains(&byte);
        class = rest;
    }
}
