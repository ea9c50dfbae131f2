//! A file with a token that this process sends. It is read for each use, because tokens are replaced.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::file_reader::FileReader;
use sidelock_mutants::{self as mutants, Mutant};

/// How long to wait for the file while no token is known.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the file before the last token is used. The shortest lease is 500 ms.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// Clones share the last token.
#[derive(Clone)]
pub struct TokenFile(Arc<SharedToken>);

struct SharedToken {
    reader: FileReader,
    last: Mutex<LastToken>,
}

#[derive(Default)]
struct LastToken {
    /// Empty until one was read.
    token: String,
    /// Whether the last read has failed. Warned about once for each outage.
    has_failed: bool,
}

impl TokenFile {
    /// Does not read the file yet.
    pub fn new(path: PathBuf) -> Self {
        Self(Arc::new(SharedToken {
            reader: FileReader::new(path),
            last: Mutex::default(),
        }))
    }

    pub fn path(&self) -> &Path {
        self.0.reader.path()
    }

    /// The token, without the white space around it. While the file hangs, is unreadable or is empty, returns the last one.
    ///
    /// # Errors
    /// If no read has succeeded yet. The message does not name the file.
    pub async fn read(&self) -> io::Result<String> {
        self.read_within(REFRESH_TIMEOUT).await
    }

    /// The same for a caller that nothing waits for. A slow volume causes no warning then.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub async fn read_patiently(&self) -> io::Result<String> {
        self.read_within(FIRST_READ_TIMEOUT).await
    }

    async fn read_within(&self, refresh_timeout: Duration) -> io::Result<String> {
        // On a slow volume, each read ends after its caller has given up.
        if let Some(Ok(token)) = self.0.reader.latest().map(parse) {
            self.0.last.lock().update(token);
        }
        if mutants::is_active(Mutant::LastTokenForgotten) {
            self.0.last.lock().token.clear();
        }
        let limit = match self.0.last.lock().token.is_empty() {
            true => FIRST_READ_TIMEOUT,
            false => refresh_timeout,
        };
        let read = self.0.reader.read(limit).await.and_then(parse);
        let mut last = self.0.last.lock();
        let had_failed = std::mem::replace(&mut last.has_failed, read.is_err());
        match read {
            Ok(token) => last.update(token),
            Err(error) if last.token.is_empty() => return Err(error),
            Err(_) if had_failed => {}
            Err(error) => {
                let file = self.path().display();
                tracing::warn!(%file, %error, "cannot read the token file; the last token stays in use");
            }
        }
        Ok(last.token.clone())
    }
}

impl LastToken {
    /// A file is empty for a moment while a program rewrites it.
    fn update(&mut self, token: String) {
        if !token.is_empty() {
            self.token = token;
        }
    }
}

impl std::fmt::Debug for TokenFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "TokenFile({})", self.path().display())
    }
}

fn parse(content: Vec<u8>) -> io::Result<String> {
    match std::str::from_utf8(&content).map(str::trim) {
        Ok(token) if !token.contains(char::is_control) => Ok(token.to_owned()),
        Ok(_) | Err(_) => Err(io::Error::new(
            ErrorKind::InvalidData,
            "a token must be one line of text",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_reader::tests::{make_hang, replace};

    #[tokio::test]
    async fn the_last_token_serves_while_its_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        let file = TokenFile::new(dir.path().join("token"));
        assert_eq!(file.read().await.unwrap_err().kind(), ErrorKind::NotFound);
        replace(file.path(), "first\n");
        assert_eq!(file.read().await.unwrap(), "first");
        for damaged in ["", "two\nlines"] {
            replace(file.path(), damaged);
            assert_eq!(file.read().await.unwrap(), "first");
        }
        std::fs::remove_file(file.path()).unwrap();
        assert_eq!(file.read().await.unwrap(), "first");
        make_hang(file.path());
        assert_eq!(file.read().await.unwrap(), "first");
        replace(file.path(), "second");
        let replaced = async { while file.read().await.unwrap() != "second" {} };
        let limit = Duration::from_secs(60);
        tokio::time::timeout(limit, replaced).await.unwrap();
    }
}
