//! Exports to `https://` endpoints, through a proxy that ends TLS in front of the collector.

use std::sync::Arc;

use serde_json::json;
use sidelock::tls::certificate_authority::{CertificateAuthority, Subject};
use sidelock::tls::pem;
use sidelock_testkit::cluster::wait::until;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use crate::collector::Collector;
use crate::processes::Processes;

const PROTOCOLS: [&str; 2] = ["grpc", "http/protobuf"];
const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[tokio::test]
async fn all_signals_arrive_with_a_given_authority_or_one_of_the_system() {
    for protocol in PROTOCOLS {
        for variable in ["OTEL_EXPORTER_OTLP_CERTIFICATE", "SSL_CERT_FILE"] {
            let (collector, _processes, _files) = export(protocol, variable, "ca.pem").await;
            let has_all = |collector: &Collector| {
                collector.spans().first()?;
                collector.logs().first()?;
                collector.metric("sidelock-sidecar", "sidelock_build_info")
            };
            collector
                .until(&format!("all signals over {protocol}, {variable}"), has_all)
                .await;
        }
    }
}

#[tokio::test]
async fn an_untrusted_collector_gets_nothing_and_the_log_names_the_cause() {
    for protocol in PROTOCOLS {
        for (file, cause) in [
            ("other-ca.pem", "UnknownIssuer"),
            ("missing.pem", "missing.pem: No such file"),
        ] {
            let (collector, processes, _files) =
                export(protocol, "OTEL_EXPORTER_OTLP_CERTIFICATE", file).await;
            let logged = async || processes.log().contains(cause).then_some(());
            until(cause, logged).await;
            assert!(collector.spans().is_empty() && collector.logs().is_empty());
            let counted = async || {
                let failures = processes
                    .cluster
                    .metric(1, "sidelock_export_failures_total");
                failures.await.filter(|count| *count > 0.0)
            };
            until("a counted failure", counted).await;
        }
    }
}

/// Takes a lock with processes that trust the authority in `file`, which `variable` names.
async fn export(
    protocol: &str,
    variable: &str,
    file: &str,
) -> (Collector, Processes, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (collector, addresses) = Collector::start().await;
    let (plain, alpn) = match protocol {
        "grpc" => (addresses.grpc, "h2"),
        _ => (addresses.http, "http/1.1"),
    };
    let mut config = write_certificates(folder.path());
    config.alpn_protocols = vec![alpn.into()];
    let endpoint = start_proxy(config, &plain).await;
    let mut processes = Processes::start(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol),
        ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", &path("own.pem")),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", &path("own.key")),
        (variable, &path(file)),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "100"),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
    ])
    .await;
    let sidecar = processes.sidecar("pod").await;
    let (status, _) = processes
        .claim(&sidecar, "c", json!({ "lock": "a" }), SAMPLED)
        .await;
    assert_eq!(status, 201);
    (collector, processes, folder)
}

/// Returns the configuration of a server that requires a client certificate.
fn write_certificates(folder: &std::path::Path) -> ServerConfig {
    let [authority, other] =
        ["trusted", "other"].map(|name| CertificateAuthority::new(name, 1).expect("an authority"));
    let subject = Subject {
        common_name: "test".into(),
        hosts: vec!["127.0.0.1".into()],
        uris: Vec::new(),
    };
    let own = authority.issue(&subject).expect("a certificate");
    for (name, text) in [
        ("ca.pem", &authority.pem),
        ("other-ca.pem", &other.pem),
        ("own.pem", &own.pem),
        ("own.key", &own.key_pem),
    ] {
        std::fs::write(folder.join(name), text).expect("the folder is writable");
    }
    let parse = |text: &str| pem::parse_certificates(text.as_bytes()).expect("PEM");
    let roots = Arc::new(pem::root_store(&parse(&authority.pem)).expect("an authority"));
    let key = pem::parse_key(own.key_pem.as_bytes()).expect("PEM");
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, pem::crypto_provider());
    ServerConfig::builder_with_provider(pem::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has them")
        .with_client_cert_verifier(verifier.build().expect("roots"))
        .with_single_cert(parse(&own.pem), key)
        .expect("they match")
}

async fn start_proxy(config: ServerConfig, plain_url: &str) -> String {
    let target: std::net::SocketAddr = plain_url
        .trim_start_matches("http://")
        .parse()
        .expect("an address");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("https://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let handshake = acceptor.accept(socket);
            tokio::spawn(async move {
                let (mut outer, mut inner) = (handshake.await?, TcpStream::connect(target).await?);
                tokio::io::copy_bidirectional(&mut outer, &mut inner).await
            });
        }
    });
    url
}
