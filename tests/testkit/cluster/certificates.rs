//! Certificates for nodes, sidecars and operators, as files.

use std::fs;
use std::path::{Path, PathBuf};

use sidelock_tls::certificate_authority::{CertificateAuthority, IssuedCertificate, Subject};
use sidelock_tls::credentials::{CredentialFiles, Credentials};

const CORE: &str = "sidelock-core";
const LOOPBACK: [&str; 2] = ["127.0.0.1", "localhost"];

/// An authority, and a directory with the certificates that it has issued.
pub struct Certificates {
    dir: tempfile::TempDir,
    pub authority: CertificateAuthority,
}

impl Default for Certificates {
    fn default() -> Self {
        Self::valid_for(1)
    }
}

impl Certificates {
    pub fn valid_for(days: u16) -> Self {
        let certificates = Self {
            dir: tempfile::tempdir().expect("a folder"),
            authority: CertificateAuthority::new("tests", days).expect("an authority"),
        };
        certificates.trust(&[&certificates.authority]);
        certificates.core(&certificates.authority);
        certificates
    }

    /// Writes the file of trusted authorities.
    pub fn trust(&self, authorities: &[&CertificateAuthority]) {
        let pem: String = authorities.iter().map(|one| one.pem.as_str()).collect();
        replace(&self.path("ca.pem"), &pem);
    }

    /// Issues the certificate that all nodes share.
    pub fn core(&self, authority: &CertificateAuthority) {
        self.write(
            authority,
            "core",
            &core_subject(LOOPBACK.map(str::to_owned).to_vec()),
        );
    }

    /// The same for nodes with other names or addresses.
    pub fn core_for(&self, authority: &CertificateAuthority, hosts: Vec<String>) {
        self.write(authority, "core", &core_subject(hosts));
    }

    /// The same with the usual authority, and this lifetime.
    pub fn core_lasting(&self, lifetime: std::time::Duration) {
        let subject = core_subject(LOOPBACK.map(str::to_owned).to_vec());
        let issued = self.authority.issue_for(&subject, lifetime);
        self.store("core", &issued.expect("a certificate"));
    }

    /// Issues a certificate for a sidecar or an operator.
    pub fn issue(&self, authority: &CertificateAuthority, file: &str, identity: &str) {
        let spiffe = identity.contains("://");
        let subject = Subject {
            common_name: file.to_owned(),
            hosts: Vec::new(),
            uris: spiffe.then(|| identity.to_owned()).into_iter().collect(),
        };
        self.write(authority, file, &subject);
    }

    /// Issues a certificate for any subject. `file` is the base name of the files.
    pub fn write(&self, authority: &CertificateAuthority, file: &str, subject: &Subject) {
        self.store(file, &authority.issue(subject).expect("a certificate"));
    }

    fn store(&self, file: &str, issued: &IssuedCertificate) {
        replace(&self.path(&format!("{file}-key.pem")), &issued.key_pem);
        replace(&self.path(&format!("{file}.pem")), &issued.pem);
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// The TLS options for these files.
    pub fn flags(&self, file: &str) -> Vec<String> {
        let path = |name: String| self.path(&name).display().to_string();
        let flags = [
            ("--tls-cert", path(format!("{file}.pem"))),
            ("--tls-key", path(format!("{file}-key.pem"))),
            ("--tls-ca", path("ca.pem".to_owned())),
        ];
        flags
            .into_iter()
            .flat_map(|(flag, path)| [flag.to_owned(), path])
            .collect()
    }

    /// Credentials from these files that trust only the authorities in another file.
    pub fn credentials_trusting(&self, file: &str, authorities: &str) -> Credentials {
        let own = (
            self.path(&format!("{file}.pem")),
            self.path(&format!("{file}-key.pem")),
        );
        let files = CredentialFiles {
            certificate_and_key: Some(own),
            authorities: self.path(authorities),
        };
        Credentials::load(&files).expect("credentials")
    }

    pub fn credentials(&self, file: Option<&str>) -> Credentials {
        let own = file.map(|file| {
            (
                self.path(&format!("{file}.pem")),
                self.path(&format!("{file}-key.pem")),
            )
        });
        let authorities = self.path("ca.pem");
        Credentials::load(&CredentialFiles {
            certificate_and_key: own,
            authorities,
        })
        .expect("credentials")
    }
}

/// Replaces a file atomically, like Kubernetes does with secrets.
pub fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).expect("written");
    fs::rename(&new, path).expect("renamed");
}

fn core_subject(hosts: Vec<String>) -> Subject {
    Subject {
        common_name: CORE.to_owned(),
        hosts,
        uris: Vec::new(),
    }
}
