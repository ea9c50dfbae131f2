//! The scripts that clients call by their checksum.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use sha1::{Digest, Sha1};

/// Bytes of all scripts. The oldest is forgotten first; then its client sends it again.
const BYTES_MAX: usize = 1_024 * 1_024;
/// What each script takes besides its text.
const ENTRY_BYTES: usize = 320;

#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    /// In hexadecimal digits.
    pub sha1: String,
    pub text: Bytes,
}

impl Script {
    pub fn new(text: Bytes) -> Arc<Self> {
        Arc::new(Self {
            sha1: sha1_hex(&text),
            text,
        })
    }
}

#[derive(Debug, Default)]
pub struct ScriptCache {
    scripts: BTreeMap<String, Arc<Script>>,
    by_age: VecDeque<String>,
    size: usize,
}

impl ScriptCache {
    pub fn insert(&mut self, script: Arc<Script>) {
        if self.scripts.contains_key(&script.sha1) {
            return;
        }
        self.size += script.text.len() + ENTRY_BYTES;
        self.by_age.push_back(script.sha1.clone());
        self.scripts.insert(script.sha1.clone(), script);
        while self.size > BYTES_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            let removed = self.scripts.remove(&oldest);
            self.size -= removed.map_or(0, |script| script.text.len() + ENTRY_BYTES);
        }
    }

    /// The checksum can be in capitals.
    pub fn get(&self, sha1: &[u8]) -> Option<Arc<Script>> {
        let sha1 = std::str::from_utf8(sha1).ok()?.to_ascii_lowercase();
        self.scripts.get(&sha1).cloned()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

pub fn sha1_hex(text: &[u8]) -> String {
    HEXLOWER.encode(&Sha1::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_scripts_are_forgotten() {
        let mut cache = ScriptCache::default();
        let script = |byte: u8| Script::new(vec![byte; BYTES_MAX / 3 - ENTRY_BYTES].into());
        for byte in 0..5 {
            cache.insert(script(byte));
        }
        let is_known = |byte| cache.get(script(byte).sha1.as_bytes()).is_some();
        assert_eq!(
            [0, 1, 2, 3, 4].map(is_known),
            [false, false, true, true, true]
        );
        assert_eq!(
            sha1_hex(b"return 1"),
            "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
        );
    }
}
