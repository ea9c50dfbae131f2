//! Replies, in both versions of the protocol (RESP2 and RESP3).

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    Status(Cow<'static, str>),
    /// Starts with a word in capitals, by which clients tell errors apart.
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    Null,
    /// Instead of an array.
    NullArray,
    Array(Vec<Self>),
    /// A list of keys and values for clients of RESP2.
    Map(Vec<(Self, Self)>),
    /// A string for clients of RESP2, as is the next.
    Double(f64),
    Verbatim(String),
    /// A message to a subscriber. An array for clients of RESP2.
    Push(Vec<Self>),
    /// Any number of replies to one command.
    Several(Vec<Self>),
}

/// The version of the protocol that a connection uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    #[default]
    Resp2,
    Resp3,
}

/// Ends each error about something that Redis can do, and Sidelock cannot.
const LOCKS_ONLY: &str = "this is Sidelock, which speaks the commands of locks only";

impl Reply {
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    pub fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    pub fn error(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}"))
    }

    pub fn unsupported(problem: impl std::fmt::Display) -> Self {
        Self::error(format_args!("{problem}: {LOCKS_ONLY}"))
    }

    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::Error(text) if text.ends_with(LOCKS_ONLY))
    }

    pub fn wrong_type() -> Self {
        Self::Error("WRONGTYPE Operation against a key holding the wrong kind of value".to_owned())
    }

    pub fn count(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// An estimate.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Status(text) => text.len(),
                Self::Error(text) | Self::Verbatim(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                Self::Array(items) | Self::Push(items) | Self::Several(items) => {
                    items.iter().map(Self::memory_bytes).sum()
                }
                Self::Map(items) => items
                    .iter()
                    .map(|(key, value)| key.memory_bytes() + value.memory_bytes())
                    .sum(),
                Self::Integer(_) | Self::Double(_) | Self::Null | Self::NullArray => 0,
            }
    }

    pub fn write(&self, version: Version, out: &mut BytesMut) {
        let mut line = |kind: char, text: &dyn std::fmt::Display| {
            out.put_slice(format!("{kind}{text}\r\n").as_bytes());
        };
        match self {
            // A line break would end the reply.
            Self::Status(text) => line('+', &text.replace(['\r', '\n'], " ")),
            Self::Error(text) => line('-', &text.replace(['\r', '\n'], " ")),
            Self::Integer(number) => line(':', number),
            Self::Null | Self::NullArray if version == Version::Resp3 => line('_', &""),
            Self::Null => line('$', &-1),
            Self::NullArray => line('*', &-1),
            Self::Bulk(bytes) => {
                line('$', &bytes.len());
                out.put_slice(bytes);
                out.put_slice(b"\r\n");
            }
            Self::Double(number) if version == Version::Resp3 => {
                line(',', &number.to_string().to_lowercase())
            }
            Self::Double(number) => {
                Self::text(number.to_string().to_lowercase()).write(version, out)
            }
            Self::Verbatim(text) if version == Version::Resp3 => {
                line('=', &format!("{}\r\ntxt:{text}", text.len() + 4))
            }
            Self::Verbatim(text) => Self::text(text).write(version, out),
            Self::Several(items) => items.iter().for_each(|item| item.write(version, out)),
            Self::Array(items) | Self::Push(items) => {
                let is_push = matches!(self, Self::Push(_)) && version == Version::Resp3;
                line(if is_push { '>' } else { '*' }, &items.len());
                for item in items {
                    item.write(version, out);
                }
            }
            Self::Map(items) => {
                match version {
                    Version::Resp2 => line('*', &(items.len() * 2)),
                    Version::Resp3 => line('%', &items.len()),
                }
                for (key, value) in items {
                    key.write(version, out);
                    value.write(version, out);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, version: Version) -> String {
        let mut out = BytesMut::new();
        reply.write(version, &mut out);
        String::from_utf8(out.to_vec()).expect("all parts are text")
    }

    #[test]
    fn both_versions_of_the_protocol() {
        let reply = Reply::Array(vec![
            Reply::OK,
            Reply::error("two\r\nlines"),
            Reply::Integer(-2),
            Reply::text("a"),
            Reply::Null,
            Reply::Map(vec![(Reply::text("proto"), Reply::Integer(3))]),
        ]);
        let common = "*6\r\n+OK\r\n-ERR two  lines\r\n:-2\r\n$1\r\na\r\n";
        assert_eq!(
            written(&reply, Version::Resp2),
            format!("{common}$-1\r\n*2\r\n$5\r\nproto\r\n:3\r\n")
        );
        assert_eq!(
            written(&reply, Version::Resp3),
            format!("{common}_\r\n%1\r\n$5\r\nproto\r\n:3\r\n")
        );
    }
}
