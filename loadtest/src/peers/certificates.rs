//! Certificates for mutual TLS, made by `sidelock certs`. etcd gets the same kind.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use sidelock::tls::credentials::{CredentialFiles, Credentials};
use sidelock::tls::http_client;

use super::paths::scratch;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Certificates {
    folder: tempfile::TempDir,
}

/// The owner of a certificate.
#[derive(Debug, Clone, Copy)]
pub enum Subject {
    Node,
    Client,
}

impl Subject {
    /// The certificate, its key and the authority.
    pub fn files(self, folder: &Path) -> [PathBuf; 3] {
        let files = match self {
            Self::Node => ["core.pem", "core-key.pem", "ca.pem"],
            Self::Client => ["sidecar.pem", "sidecar-key.pem", "ca.pem"],
        };
        files.map(|file| folder.join(file))
    }
}

impl Certificates {
    pub fn create(sidelock: &Path) -> anyhow::Result<Self> {
        let folder = scratch("certificates")?;
        let mut command = Command::new(sidelock);
        let made = command
            .args(["certs", "--out"])
            .arg(folder.path())
            .output()?;
        ensure!(made.status.success(), "{made:?}");
        Ok(Self { folder })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// `names` are a program's flags for the certificate, the key and the authority.
    pub fn flags(&self, subject: Subject, names: [&str; 3]) -> Vec<String> {
        let pairs = names.into_iter().zip(subject.files(self.folder()));
        let flags = pairs.flat_map(|(name, path)| [name.to_owned(), path.display().to_string()]);
        flags.collect()
    }

    pub fn sidelock_flags(&self, subject: Subject) -> Vec<String> {
        self.flags(subject, ["--tls-cert", "--tls-key", "--tls-ca"])
    }

    pub fn client_credentials(&self) -> anyhow::Result<Credentials> {
        let [chain, key, authorities] = Subject::Client.files(self.folder());
        Ok(Credentials::load(&CredentialFiles {
            certificate_and_key: Some((chain, key)),
            authorities,
        })?)
    }

    /// Sends a request without a body as the client, and returns the body of the response.
    pub async fn request(&self, method: hyper::Method, url: &str) -> anyhow::Result<String> {
        let client = http_client::with_credentials(&self.client_credentials()?)?;
        let client = client.timeout(REQUEST_TIMEOUT).build()?;
        Ok(client.request(method, url).send().await?.text().await?)
    }
}
