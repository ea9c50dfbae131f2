//! A digest of all frames of a run, to check that a seed always gives the same run.

use std::hash::{DefaultHasher, Hash, Hasher};

/// The number of frames so far, and their digest.
#[derive(Debug, Default)]
pub struct Trace {
    frames: u64,
    digest: DefaultHasher,
}

impl Trace {
    /// Adds a frame.
    pub fn frame(&mut self, now: u64, pod: usize, frame: &impl prost::Message) {
        self.bytes(now, pod, &frame.encode_to_vec());
    }

    /// Adds an encoded frame.
    pub fn bytes(&mut self, now: u64, from: usize, bytes: &[u8]) {
        self.frames += 1;
        (now, from, bytes).hash(&mut self.digest);
    }

    /// The number of frames, and their digest.
    pub fn sum(&self) -> (u64, u64) {
        (self.frames, self.digest.finish())
    }
}
