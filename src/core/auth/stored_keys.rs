//! Keeps the keys of the token issuer in the data directory, for a restart while the issuer is down.
//!
//! They are in a file of their own, which earlier releases ignore: a checksum (CRC-32C, big-endian), then an `IssuerKeySet`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use prost::Message;

use super::issuer_keys::IssuerKeys;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::detached;
use sidelock_wire::v1::IssuerKeySet;

const FILE_NAME: &str = "issuer-keys";

/// Uses the stored keys, if there are valid ones of the same issuer.
pub(crate) async fn restore(keys: &IssuerKeys, data_dir: &Path) {
    if mutants::is_active(Mutant::StoredKeysIgnored) {
        return;
    }
    let path = data_dir.join(FILE_NAME);
    let file = path.display().to_string();
    let stored = detached::run(move || read(&path)).await.flatten();
    let adopted = match stored {
        Ok(set) => keys.adopt(set, &file),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = adopted {
        tracing::warn!(file, error, "ignoring the stored keys of the token issuer");
    }
}

/// Stores the keys whenever they change. Never returns.
pub(crate) async fn keep_current(keys: &IssuerKeys, data_dir: PathBuf) {
    let mut stored_version = 0;
    loop {
        let set = keys.wait_for_newer(stored_version).await;
        stored_version = set.version;
        let dir = data_dir.clone();
        // After a failure, the next fetch brings the next attempt.
        if let Err(error) = detached::run(move || write(&dir, &set)).await.flatten() {
            tracing::warn!(%error, "cannot store the keys of the token issuer");
        }
    }
}

fn read(path: &Path) -> io::Result<IssuerKeySet> {
    match fs::read(path)?.split_first_chunk() {
        Some((checksum, message)) if u32::from_be_bytes(*checksum) == crc32c::crc32c(message) => {
            Ok(IssuerKeySet::decode(message)?)
        }
        Some(_) | None => Err(io::Error::other("the file is damaged")),
    }
}

fn write(dir: &Path, set: &IssuerKeySet) -> io::Result<()> {
    let (path, message) = (dir.join(FILE_NAME), set.encode_to_vec());
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&crc32c::crc32c(&message).to_be_bytes())?;
    file.write_all(&message)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(dir)?.sync_all()
}
