//! TLS for `https://` addresses. The certificate and the host name are always verified.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;
use std::{fs, io};

use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::connection::Connection;
use crate::mutex::locked;
use crate::{open_files, LockError};

/// By CA file; `None` stands for the system's roots.
static LOADED: Mutex<BTreeMap<Option<PathBuf>, Tls>> = Mutex::new(BTreeMap::new());

#[derive(Clone)]
pub(crate) struct Tls {
    connector: TlsConnector,
    ca_file_changed_at: Option<SystemTime>,
}

impl Tls {
    /// Follows changes of the CA file. While the file is unusable, its last roots stay, so that holders can renew.
    pub(crate) fn trusting(ca_file: Option<&Path>) -> Result<Self, LockError> {
        let ca_file_changed_at = ca_file.and_then(|file| fs::metadata(file).ok()?.modified().ok());
        let key = ca_file.map(PathBuf::from);
        let last = match locked(&LOADED).get(&key).cloned() {
            Some(last) if last.ca_file_changed_at == ca_file_changed_at => return Ok(last),
            last => last,
        };
        match ca_file.map_or_else(system_roots, read_ca_file).and_then(connector) {
            Ok(connector) => {
                let tls = Self { connector, ca_file_changed_at };
                locked(&LOADED).insert(key, tls.clone());
                Ok(tls)
            }
            Err(error) => last.ok_or_else(|| unusable_roots(ca_file, &error)),
        }
    }

    pub(crate) async fn handshake(&self, host: &str, socket: TcpStream) -> Result<Connection, LockError> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| LockError::tls_failure(format!("no certificate can name {host:?}: {error}")))?;
        match self.connector.connect(name, socket).await {
            Ok(stream) => Ok(Connection::new(Box::new(stream))),
            Err(error) if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => {
                let advice = "check the address, the server's certificate and SIDELOCK_API_CA_FILE";
                Err(LockError::tls_failure(format!("the TLS handshake with {host} failed ({error}): {advice}")))
            }
            Err(broken) => Err(broken.into()),
        }
    }
}

/// Names its provider, because rustls has no default in an app that enables two.
#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but aws-lc takes far longer to compile")]
fn connector(roots: RootCertStore) -> io::Result<TlsConnector> {
    if roots.is_empty() {
        return Err(io::Error::other("no PEM certificate was found"));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

fn system_roots() -> io::Result<RootCertStore> {
    let (found, mut roots) = (rustls_native_certs::load_native_certs(), RootCertStore::empty());
    roots.add_parsable_certificates(found.certs);
    match found.errors.into_iter().next() {
        Some(error) if roots.is_empty() => Err(io::Error::other(error)),
        _ => Ok(roots),
    }
}

fn read_ca_file(file: &Path) -> io::Result<RootCertStore> {
    let without_byte_order_marks = String::from_utf8_lossy(&fs::read(file)?).replace('\u{feff}', "");
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(without_byte_order_marks.as_bytes()) {
        roots.add(certificate.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }
    Ok(roots)
}

fn unusable_roots(ca_file: Option<&Path>, error: &io::Error) -> LockError {
    let detail = match ca_file {
        Some(file) => format!("cannot use the CA file {}: {error}", file.display()),
        None => format!("cannot use the system's root certificates ({error}): set SIDELOCK_API_CA_FILE"),
    };
    open_files::exhaustion(error).unwrap_or_else(|| LockError::tls_failure(detail))
}
