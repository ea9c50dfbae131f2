//! Values of keys. Redis has bytes, but the `value` of a claim is text.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

/// Before a value that is not text, or that starts with one of these markers itself.
const ENCODED: &str = "base64:";
/// Before `COUNT:UNLOCK_ID:FIELD`.
const HASH: &str = "redis-hash:";
/// Before the holder.
const SORTED_SET: &str = "redis-zset:";

/// The member of a sorted set that makes the lock exclusive.
pub const EXCLUSIVE_MEMBER: &[u8] = b"__write__";

/// Each kind of value names one holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    String(Bytes),
    Hash(HashField),
    SortedSet(Members),
}

/// The only field of a hash, which is a re-entrant lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashField {
    pub holder: Bytes,
    /// How often the holder has entered.
    pub count: i64,
    /// The request that last lowered the count, or empty. It has no colon.
    pub unlock_id: String,
}

/// Members with the scores that the running script has set. All other scores are the end of the lease.
pub type Members = BTreeMap<Bytes, Option<i64>>;

impl Value {
    pub fn decode(text: &str) -> Self {
        if let Some(holder) = text.strip_prefix(SORTED_SET) {
            return Self::SortedSet(
                [
                    (to_bytes(holder), None),
                    (Bytes::from_static(EXCLUSIVE_MEMBER), None),
                ]
                .into(),
            );
        }
        let field = text.strip_prefix(HASH).and_then(|rest| {
            let (count, rest) = rest.split_once(':')?;
            let (unlock_id, holder) = rest.split_once(':')?;
            Some(HashField {
                holder: to_bytes(holder),
                count: count.parse().ok()?,
                unlock_id: unlock_id.to_owned(),
            })
        });
        field.map_or_else(|| Self::String(to_bytes(text)), Self::Hash)
    }

    pub fn encode(&self) -> String {
        let holder = to_text(self.holder());
        match self {
            Self::String(_) => holder,
            Self::Hash(field) => format!("{HASH}{}:{}:{holder}", field.count, field.unlock_id),
            Self::SortedSet(_) => format!("{SORTED_SET}{holder}"),
        }
    }

    pub fn holder(&self) -> &[u8] {
        match self {
            Self::String(holder) | Self::Hash(HashField { holder, .. }) => holder,
            Self::SortedSet(members) => {
                let holder = members.keys().find(|it| **it != EXCLUSIVE_MEMBER);
                holder.map(|it| &it[..]).unwrap_or_default()
            }
        }
    }

    pub fn has_holder_of(&self, other: &Self) -> bool {
        self.type_name() == other.type_name() && self.holder() == other.holder()
    }

    /// The reply to `TYPE`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Hash(_) => "hash",
            Self::SortedSet(_) => "zset",
        }
    }
}

fn to_text(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text)
            if ![ENCODED, HASH, SORTED_SET]
                .iter()
                .any(|it| text.starts_with(it)) =>
        {
            text.to_owned()
        }
        _ => format!("{ENCODED}{}", BASE64.encode(value)),
    }
}

pub fn to_bytes(text: &str) -> Bytes {
    let decoded = text.strip_prefix(ENCODED).map(|rest| BASE64.decode(rest));
    match decoded {
        Some(Ok(value)) => value.into(),
        // An app has published it through the HTTP API.
        Some(Err(_)) | None => Bytes::copy_from_slice(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_survive() {
        for value in [&b"token"[..], b"", b"\x80\x04K\x01.", b"base64:", b"\0"] {
            assert_eq!(to_bytes(&to_text(value)), value);
        }
        assert_eq!(to_text(b"token"), "token");
        assert_eq!(to_bytes("base64:!"), "base64:!");
    }
}
