//! A value that is read from files and reloaded when they change: certificates, access rules, tokens.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::file_reader::FileReader;
use crate::text_file;

/// How often the files are checked. Kubernetes itself takes up to a minute to update a mounted secret.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After this time, a file counts as unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Parses the contents of the files, in the order of their paths. The error describes the problem.
type ParseFn<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync>;

/// The current value. If the files hang, or become unreadable or invalid, the last valid value stays.
pub struct WatchedFile<T> {
    paths: Vec<PathBuf>,
    readers: Vec<FileReader>,
    parse: ParseFn<T>,
    contents: tokio::sync::Mutex<Vec<Vec<u8>>>,
    value: watch::Sender<Arc<T>>,
    reload_error: watch::Sender<Option<String>>,
    poller: tokio::sync::Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum WatchedFileError {
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{}: {reason}", join_paths(paths))]
    Invalid { paths: Vec<PathBuf>, reason: String },
}

impl<T: Send + Sync + 'static> WatchedFile<T> {
    /// Reads the files once.
    ///
    /// # Errors
    /// If a file cannot be read, or `parse` fails.
    pub fn load(
        paths: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, WatchedFileError> {
        let contents: Result<Vec<_>, _> = paths
            .iter()
            .map(|path| text_file::read(path).map_err(|source| read_error(path, source)))
            .collect();
        let contents = contents?;
        let value = parse(&contents).map_err(|reason| WatchedFileError::Invalid {
            paths: paths.clone(),
            reason,
        })?;
        Ok(Self {
            readers: paths.iter().cloned().map(FileReader::new).collect(),
            paths,
            parse: Box::new(parse),
            contents: tokio::sync::Mutex::new(contents),
            value: watch::Sender::new(Arc::new(value)),
            reload_error: watch::Sender::new(None),
            poller: tokio::sync::Mutex::default(),
        })
    }

    /// The same for a value in a single file.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn load_one(
        path: PathBuf,
        parse: impl Fn(&[u8]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, WatchedFileError> {
        Self::load(vec![path], move |contents| {
            parse(contents.first().map_or(&[], Vec::as_slice))
        })
    }

    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.value.borrow())
    }

    /// Reports each new value.
    pub fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.value.subscribe()
    }

    /// Why [`Self::watch`] cannot use the present content of the files.
    pub fn reload_error(&self) -> Option<String> {
        self.reload_error.borrow().clone()
    }

    /// Reloads the files when they change. Never returns. Of several callers, one reads the files at a time.
    pub async fn watch(&self) {
        self.watch_checked(|_, _| Ok(())).await;
    }

    /// The same, but `check` gets the current and the new value, and can refuse the new one. It is asked again at each poll.
    pub async fn watch_checked(&self, check: impl Fn(&T, &T) -> Result<(), String> + Sync) {
        let _poller = self.poller.lock().await;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let error = self
                .reload_checked(&check)
                .await
                .err()
                .map(|error| error.to_string());
            let last_error = self.reload_error.send_replace(error.clone());
            // Warn once for each problem, which may last for days.
            if error.is_some() && error != last_error {
                tracing::warn!(
                    error,
                    "cannot reload files; the previous content stays in use"
                );
            }
        }
    }

    /// Reads the files again. Returns whether the value has changed. A file that is only half written causes an error, and
    /// the next call succeeds.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub async fn reload(&self) -> Result<bool, WatchedFileError> {
        self.reload_checked(&|_, _| Ok(())).await
    }

    async fn reload_checked(
        &self,
        check: &(impl Fn(&T, &T) -> Result<(), String> + Sync),
    ) -> Result<bool, WatchedFileError> {
        let mut known = self.contents.lock().await;
        let mut contents = Vec::new();
        for reader in &self.readers {
            let read = reader.read(READ_TIMEOUT).await;
            contents.push(read.map_err(|source| read_error(reader.path(), source))?);
        }
        if *known == contents {
            return Ok(false);
        }
        let value =
            (self.parse)(&contents).and_then(|new| check(&self.current(), &new).map(|()| new));
        let value = value.map_err(|reason| WatchedFileError::Invalid {
            paths: self.paths.clone(),
            reason,
        })?;
        *known = contents;
        self.value.send_replace(Arc::new(value));
        tracing::info!(files = join_paths(&self.paths), "files reloaded");
        Ok(true)
    }
}

impl<T> std::fmt::Debug for WatchedFile<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Without the contents, which may include a private key.
        write!(formatter, "WatchedFile({})", join_paths(&self.paths))
    }
}

fn read_error(path: &std::path::Path, source: io::Error) -> WatchedFileError {
    // A private key that was given instead of its path must not reach the log.
    let path = match path.to_string_lossy().contains("-----BEGIN") {
        true => PathBuf::from("the content of a PEM file instead of its path"),
        false => path.to_owned(),
    };
    WatchedFileError::Read { path, source }
}

fn join_paths(paths: &[PathBuf]) -> String {
    let paths: Vec<_> = paths
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    paths.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_reader::tests::{make_hang, replace};

    fn parse_number(bytes: &[Vec<u8>]) -> Result<u32, String> {
        let text = String::from_utf8_lossy(&bytes[0]);
        text.trim()
            .parse()
            .map_err(|_| format!("{text:?} is no number"))
    }

    #[tokio::test]
    async fn the_last_valid_content_stays_in_use() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("number");
        let write = |text: &str| std::fs::write(&path, text).expect("written");
        write("1");
        let file = WatchedFile::load(vec![path.clone()], parse_number).expect("a number");
        assert_eq!(*file.current(), 1);
        assert!(!file.reload().await.expect("unchanged"));
        write("two");
        assert!(file.reload().await.is_err());
        assert_eq!(*file.current(), 1);
        write("2");
        assert!(file.reload().await.expect("changed"));
        assert_eq!(*file.current(), 2);
        std::fs::remove_file(&path).expect("removed");
        assert!(file.reload().await.is_err());
        assert_eq!(*file.current(), 2);
    }

    #[tokio::test]
    async fn a_file_that_hangs_is_reported_and_can_be_replaced() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("number");
        replace(&path, "1");
        let file = WatchedFile::load(vec![path.clone()], parse_number).expect("a number");
        make_hang(&path);
        let error = file.reload().await.expect_err("hangs").to_string();
        assert!(error.ends_with("number: reading it hangs"), "{error}");
        assert_eq!(*file.current(), 1);
        replace(&path, "2");
        assert!(file.reload().await.expect("changed"));
    }

    #[test]
    fn errors_name_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("number");
        let missing = WatchedFile::load(vec![path.clone()], parse_number).expect_err("missing");
        assert!(missing.to_string().contains("number"), "{missing}");
        std::fs::write(&path, "x").expect("written");
        let wrong = WatchedFile::load(vec![path], parse_number).expect_err("wrong");
        assert!(wrong.to_string().contains("is no number"), "{wrong}");
    }
}
