//! Writes the characters with which users' text could command a terminal, or reorder the text around it, as `\u202e`.
//! That is also JSON's escape, so a parser gets the original value.

use std::borrow::Cow;

/// Unicode's `Cc` and `Bidi_Control`, and the line and paragraph separators. Joiners stay: emoji and Persian need them.
fn is_active(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// For text that has to stay on its line.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_where(text, is_active)
}

/// Keeps line breaks and tabs.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_where(text, |c| is_active(c) && !matches!(c, '\n' | '\t'))
}

/// For JSON or a log line. Its serializer has escaped the users' characters below U+0020, so the remaining ones are layout.
pub fn escape_serialized(bytes: &[u8]) -> Cow<'_, [u8]> {
    const DELETE: u8 = 0x7f;
    // Both checks read whole words, and nearly every response ends here.
    if bytes.is_ascii() && !bytes.contains(&DELETE) {
        return Cow::Borrowed(bytes);
    }
    match escape_where(&String::from_utf8_lossy(bytes), is_left_by_serializers) {
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        Cow::Borrowed(_) => Cow::Borrowed(bytes),
    }
}

/// [`escape_serialized`] for a string.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    escape_where(json, is_left_by_serializers)
}

fn is_left_by_serializers(c: char) -> bool {
    c > '~' && is_active(c)
}

fn escape_where(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match needs_escape(c) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => escaped.push(c),
        }
    }
    Cow::Owned(escaped)
}
