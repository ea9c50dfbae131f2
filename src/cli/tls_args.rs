//! The TLS options that all commands share.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::exit::Failure;
use crate::config::api_token::ApiToken;
use crate::config::watched_file::{WatchedFile, WatchedFileError};
use crate::tls::credentials::{CredentialFiles, Credentials};

/// The certificate of this process and the authorities that it trusts.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "TLS options")]
pub struct TlsArgs {
    /// Certificate chain of this process, PEM. Sidecars and nodes then identify each other by certificates. All TLS files are
    /// reloaded when they change
    #[arg(long, value_name = "FILE", env = "SIDELOCK_TLS_CERT", global = true)]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate, PEM
    #[arg(long, value_name = "FILE", env = "SIDELOCK_TLS_KEY", global = true)]
    tls_key: Option<PathBuf>,
    /// CA certificates that this process trusts, PEM. Turns TLS on. To replace a CA, keep both the old and the new one in the
    /// file for a while
    #[arg(long, value_name = "FILE", env = "SIDELOCK_TLS_CA", global = true)]
    tls_ca: Option<PathBuf>,
}

impl TlsArgs {
    pub fn has_certificate(&self) -> bool {
        self.tls_cert.is_some()
    }

    /// `None` without `--tls-ca`.
    pub fn credential_files(&self) -> Option<CredentialFiles> {
        Some(CredentialFiles {
            certificate_and_key: self.tls_cert.clone().zip(self.tls_key.clone()),
            authorities: self.tls_ca.clone()?,
        })
    }

    /// Reads the files, if there are any.
    pub fn load_credentials(&self) -> Result<Option<Credentials>, WatchedFileError> {
        let files = self.credential_files();
        files.as_ref().map(Credentials::load).transpose()
    }

    /// The same for a node. It accepts connections, so it needs a certificate.
    pub fn load_server_credentials(&self) -> Result<Option<Credentials>, Failure> {
        if self.tls_ca.is_some() && self.tls_cert.is_none() {
            let text = "a node with --tls-ca also needs --tls-cert and --tls-key";
            return Err(Failure::usage(text));
        }
        Ok(self.load_credentials()?)
    }
}

/// Reads the token that apps must send to a sidecar. The caller has to watch the file.
pub fn load_api_token(path: &Path) -> Result<Arc<WatchedFile<ApiToken>>, WatchedFileError> {
    Ok(Arc::new(WatchedFile::load_one(
        path.to_owned(),
        ApiToken::parse,
    )?))
}
