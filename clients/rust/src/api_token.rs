//! The credential that a sidecar or its proxy requires.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fmt, fs};

use crate::mutex::locked;
use crate::{open_files, LockError};

/// The last text of each token file, for renewals while the process can open no file.
static LAST_READ: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum ApiToken {
    /// Read for each request.
    File(PathBuf),
    Text(String),
}

impl fmt::Debug for ApiToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.fmt(f),
            Self::Text(_) => f.write_str("<hidden>"),
        }
    }
}

impl ApiToken {
    /// Ends with CRLF.
    pub(crate) fn header(&self) -> Result<String, LockError> {
        let token = match self {
            Self::File(path) => &read(path)?,
            Self::Text(token) => token,
        };
        if token.trim().contains(char::is_control) {
            let detail = "the API token must be one line of text, without control characters";
            return Err(LockError::new("unauthorized", detail, false));
        }
        Ok(format!("Authorization: Bearer {}\r\n", token.trim()))
    }
}

fn read(path: &Path) -> Result<String, LockError> {
    match fs::read_to_string(path) {
        Ok(token) => {
            locked(&LAST_READ).insert(path.into(), token.clone());
            Ok(token)
        }
        Err(error) => match open_files::exhaustion(&error) {
            Some(exhaustion) => locked(&LAST_READ).get(path).cloned().ok_or(exhaustion),
            None => Err(LockError::new("unauthorized", format!("{}: {error}", path.display()), false)),
        },
    }
}
