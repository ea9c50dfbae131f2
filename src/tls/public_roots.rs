//! The authorities that sign the certificates of public servers.

use tokio_rustls::rustls::RootCertStore;

/// The system's authorities, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`. A system without any, such as our container
/// image, gets Mozilla's list, which is compiled in.
///
/// # Errors
/// If these variables name no authority. Falling back would trust more than their author intended.
pub fn load() -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        for name in ["SSL_CERT_FILE", "SSL_CERT_DIR"] {
            if let Some(path) = std::env::var_os(name).filter(|path| !path.is_empty()) {
                return Err(format!("{name}: {path:?} has no readable certificate"));
            }
        }
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    Ok(roots)
}
