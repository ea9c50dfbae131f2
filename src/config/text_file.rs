//! Reads the files that people edit, as the editors of any system save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::limits::FILE_BYTES_MAX;

/// The byte order mark of UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The content without byte order marks. UTF-16 becomes UTF-8. Other bytes stay, because the comments of a PEM file may have any
/// encoding.
///
/// # Errors
/// Also if the file is larger than [`FILE_BYTES_MAX`], or is no text. The message does not name the file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?)
}

/// Like [`read`], for the standard input or another stream.
pub fn read_from(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Pipes and devices state no size.
    source
        .take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(invalid(&format!("larger than {FILE_BYTES_MAX} bytes")));
    }
    let bytes = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes)?,
        _ => bytes,
    };
    if bytes.iter().take(2).any(|byte| *byte == 0) {
        return Err(invalid(
            "neither UTF-8, nor UTF-16 with a byte order mark: save it as UTF-8",
        ));
    }
    // Files that were joined, such as a chain of certificates, have a mark for each part.
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line));
    Ok(lines.flatten().copied().collect())
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|_| rest.is_empty());
    text.map(String::into_bytes)
        .ok_or_else(|| invalid("damaged UTF-16: save it as UTF-8"))
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}
