//! Keeps the authorities that a sidecar has learned from its cluster in a file, for its next process.
//!
//! The file starts with the configured authorities through which they were learned, and counts only while these are still
//! configured. So a change of `--tls-ca` and a restart withdraw all earlier trust.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::credentials::Credentials;
use sidelock_platform::{detached, private_files};

const FILE_NAME: &str = "authorities.pem";
const SEPARATOR: &[u8] = b"\n# Learned from the cluster:\n";

/// Trusts what an earlier process has saved in `dir`. Blocks on the disk.
pub fn load(credentials: &Credentials, dir: &Path) {
    let path = dir.join(FILE_NAME);
    let loaded = std::fs::read(&path).and_then(|saved| {
        let Some(learned) = saved.strip_prefix(head(credentials).as_slice()) else {
            tracing::info!("--tls-ca has changed, so the authorities learned before are forgotten");
            return Ok(());
        };
        let learned = credentials.learn_authorities(&Bytes::copy_from_slice(learned));
        learned.map_err(io::Error::other)
    });
    if let Err(error) = loaded
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(file = %path.display(), %error, "cannot read the learned authorities");
    }
}

/// Saves the authorities in `dir` whenever the cluster sends others. Never returns.
pub async fn keep_saved(credentials: Credentials, dir: PathBuf) {
    let mut changes = credentials.watch_learned();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let learned = changes.borrow_and_update().clone();
        if learned.is_empty() {
            continue;
        }
        let (path, content) = (
            dir.join(FILE_NAME),
            [&head(&credentials), &*learned].concat(),
        );
        let saved = detached::run(move || private_files::replace(&path, &content));
        if let Err(error) = saved.await.and_then(|result| result) {
            tracing::warn!(dir = %dir.display(), %error, "cannot save the learned authorities; a restart forgets them");
        }
    }
}

fn head(credentials: &Credentials) -> Vec<u8> {
    [&*credentials.trust_bundle(), SEPARATOR].concat()
}
