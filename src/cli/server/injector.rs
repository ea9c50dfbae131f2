//! `sidelock injector`: the admission webhook that adds sidecars to pods.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;

use super::listeners;
use super::shutdown::ShutdownSignals;
use crate::cli::exit::{CommandResult, FAILED, Failure};
use crate::config::address::{self, ListenAddress};
use crate::config::list::{self, List};
use crate::config::prefix;
use crate::injector::kubernetes_version::KubernetesVersion;
use crate::injector::quantity::Quantity;
use crate::injector::resources::{CPU, MEMORY, ResourceRequirement, SidecarResources};
use crate::injector::settings::{CaSource, DefaultPortExclusions, Settings, TelemetrySettings};
use crate::injector::telemetry;
use crate::injector::webhook::kubernetes_client::ApiServer;
use crate::injector::webhook::server;
use crate::injector::webhook::server::{Config, ShutdownTokens};
use crate::injector::webhook::tls_files;
use crate::ui::TraceUrl;

/// After a signal, the webhook keeps answering for this time, until all proxies of the Kubernetes cluster know that it is no
/// longer ready.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(3);

/// Run the Kubernetes webhook that adds sidecars to pods
///
/// Needs Kubernetes 1.29 or newer. A pod gets a sidecar if it or its namespace has the label `sidelock.dev/inject: "true"`. The
/// webhook never rejects a pod: if it cannot add a sidecar, the pod starts without one, and its creator sees a warning.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Address for the Kubernetes API server
    #[arg(
        long,
        value_name = "ADDR",
        env = "SIDELOCK_LISTEN",
        default_value = "0.0.0.0:8443"
    )]
    listen: ListenAddress,
    /// Certificate chain of the webhook, PEM, reloaded when the file changes
    #[arg(long, value_name = "FILE", env = "SIDELOCK_TLS_CERT")]
    tls_cert: PathBuf,
    /// Private key of the certificate, PEM
    #[arg(long, value_name = "FILE", env = "SIDELOCK_TLS_KEY")]
    tls_key: PathBuf,
    /// Container image of the sidecars. Its entry point must be `sidelock`
    #[arg(long, value_name = "IMAGE", env = "SIDELOCK_IMAGE",
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    image: String,
    /// Nodes of the Sidelock cluster, at addresses that pods of all namespaces can reach
    #[arg(long, value_name = "HOST:PORT,...", env = "SIDELOCK_CORE",
          required = true, value_parser = address::parse_host_ports)]
    core: Vec<List<String>>,
    /// Namespace of the injector. Pods in it and in kube-system get no sidecar
    #[arg(long, value_name = "NAMESPACE", env = "SIDELOCK_NAMESPACE",
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: String,
    /// Lock names that start with one of these prefixes do not get the prefix of the pod's namespace, so all namespaces
    /// share them. Can be repeated
    #[arg(long, value_name = "PREFIX,...", env = "SIDELOCK_SHARED_PREFIXES", value_parser = parse_shared_prefixes)]
    shared_prefix: Vec<List<String>>,
    /// CA certificates for the nodes, PEM. Each pod gets a copy. Without this option or
    /// --ca-config-map, sidecars connect without TLS
    #[arg(
        long,
        value_name = "FILE",
        env = "SIDELOCK_CA_FILE",
        conflicts_with = "ca_config_map"
    )]
    ca_file: Option<PathBuf>,
    /// Config map that has the CA certificates for the nodes under the key `ca.crt`. It must exist in each namespace with
    /// sidecars
    #[arg(long, value_name = "NAME", env = "SIDELOCK_CA_CONFIG_MAP",
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    ca_config_map: Option<String>,
    /// Audience of the service account tokens with which sidecars identify themselves. Empty: no tokens
    #[arg(
        long,
        value_name = "TEXT",
        env = "SIDELOCK_TOKEN_AUDIENCE",
        default_value = "sidelock"
    )]
    token_audience: String,
    /// Version of Kubernetes, such as 1.33. Default: the version that the API server reports
    #[arg(long, value_name = "1.N", env = "SIDELOCK_KUBERNETES_VERSION")]
    kubernetes_version: Option<KubernetesVersion>,
    /// Outbound ports that the service mesh excludes by default. If the injector creates a pod's list of excluded ports, it
    /// adds these, because that list replaces the mesh's default
    #[arg(
        long,
        value_name = "PORTS",
        env = "SIDELOCK_MESH_OUTBOUND",
        default_value = ""
    )]
    mesh_outbound: String,
    /// Inbound ports that the service mesh excludes by default. The injector treats them like those of --mesh-outbound
    #[arg(
        long,
        value_name = "PORTS",
        env = "SIDELOCK_MESH_INBOUND",
        default_value = ""
    )]
    mesh_inbound: String,
    /// Do not create Linkerd's skip-ports annotations on pods, so that the annotations of the namespace apply
    #[arg(long, env = "SIDELOCK_NO_LINKERD_PORTS", value_parser = BoolishValueParser::new())]
    no_linkerd_ports: bool,
    /// Leave the seccomp profile of sidecars to the pod or the platform
    #[arg(long, env = "SIDELOCK_NO_SECCOMP_PROFILE", value_parser = BoolishValueParser::new())]
    no_seccomp_profile: bool,
    /// Secrets for pulling the image, in the namespace of each pod
    #[arg(long, value_name = "NAME,...", env = "SIDELOCK_PULL_SECRETS", value_parser = list::parse_names)]
    pull_secrets: Vec<List<String>>,
    /// An OpenTelemetry variable for sidecars, such as OTEL_EXPORTER_OTLP_ENDPOINT=URL. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", env = "SIDELOCK_OTEL", value_parser = parse_otel_variable)]
    otel: Vec<(String, String)>,
    /// Secret that has the headers for the collector under the key `headers`. It is read from each pod's own namespace
    #[arg(long, value_name = "NAME", env = "SIDELOCK_OTLP_SECRET", value_parser = parse_secret_name)]
    otlp_secret: Option<String>,
    /// CA certificates for the collector, PEM, read at the start. Each pod gets a copy
    #[arg(long, value_name = "FILE", env = "SIDELOCK_OTLP_CA_FILE")]
    otlp_ca_file: Option<PathBuf>,
    /// The --trace-url of sidecars
    #[arg(long, value_name = "URL", env = "SIDELOCK_TRACE_URL", value_parser = parse_trace_url)]
    trace_url: Option<String>,
    /// Warn about pods with hostNetwork. Set this if the network policy of the Sidelock nodes blocks the machines' addresses,
    /// which such pods use
    #[arg(long, env = "SIDELOCK_HOST_NETWORK_BLOCKED", value_parser = BoolishValueParser::new())]
    host_network_blocked: bool,
    #[command(flatten)]
    resources: ResourceArgs,
}

/// Annotations of a pod override these.
#[derive(Debug, clap::Args)]
struct ResourceArgs {
    /// CPU that Kubernetes reserves for a sidecar. Default: 10m
    #[arg(long, value_name = "AMOUNT", env = "SIDELOCK_SIDECAR_CPU_REQUEST", value_parser = |text: &str| CPU.parse(text))]
    sidecar_cpu_request: Option<Quantity>,
    /// CPU that a sidecar may use. Default: no limit, or 200m in a Guaranteed pod
    #[arg(long, value_name = "AMOUNT", env = "SIDELOCK_SIDECAR_CPU_LIMIT", value_parser = |text: &str| CPU.parse(text))]
    sidecar_cpu_limit: Option<Quantity>,
    /// Memory that Kubernetes reserves for a sidecar. Default: 32Mi
    #[arg(long, value_name = "AMOUNT", env = "SIDELOCK_SIDECAR_MEMORY_REQUEST", value_parser = |text: &str| MEMORY.parse(text))]
    sidecar_memory_request: Option<Quantity>,
    /// Memory that a sidecar may use. Default: 128Mi
    #[arg(long, value_name = "AMOUNT", env = "SIDELOCK_SIDECAR_MEMORY_LIMIT", value_parser = |text: &str| MEMORY.parse(text))]
    sidecar_memory_limit: Option<Quantity>,
}

impl ResourceArgs {
    fn into_resources(self) -> Result<SidecarResources, Failure> {
        let cpu = ResourceRequirement {
            request: self.sidecar_cpu_request,
            limit: self.sidecar_cpu_limit,
        };
        let memory = ResourceRequirement {
            request: self.sidecar_memory_request,
            limit: self.sidecar_memory_limit,
        };
        let resources = SidecarResources::configured(&cpu, &memory);
        resources.ok_or_else(|| {
            Failure::usage(
                "--sidecar-cpu-request and --sidecar-memory-request must not be above their limits",
            )
        })
    }
}

/// No sidecar would start with an invalid one.
fn parse_shared_prefixes(text: &str) -> Result<List<String>, String> {
    let Ok(prefixes) = list::parse_names(text);
    prefixes
        .iter()
        .map(|it| prefix::parse_name_prefix(it))
        .collect()
}

fn parse_otel_variable(text: &str) -> Result<(String, String), &'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_';
    match text.split_once('=') {
        Some((name, value)) if name.starts_with("OTEL_") && name.chars().all(is_allowed) => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE, with a name that begins with OTEL_"),
    }
}

/// No sidecar would start with an invalid one.
fn parse_trace_url(text: &str) -> Result<String, String> {
    text.parse::<TraceUrl>().map(|_| text.to_owned())
}

fn parse_secret_name(text: &str) -> Result<String, &'static str> {
    let name = telemetry::is_secret_name(text).then(|| text.to_owned());
    name.ok_or("expected the name of a secret: lowercase letters, digits, - and .")
}

/// Runs until a signal stops it.
pub async fn run(args: Args) -> CommandResult {
    let mut signals = ShutdownSignals::ignoring_hangup()?;
    let failed = |error| Failure::new(FAILED, error);
    let tls_config = tls_files::watch_server_config(args.tls_cert, args.tls_key).map_err(failed)?;
    let ca_bundle = args.ca_file.map(tls_files::watch_ca_bundle);
    let ca_bundle = ca_bundle.transpose().map_err(failed)?;
    let otlp_ca = args.otlp_ca_file.map(tls_files::watch_ca_bundle);
    let otlp_ca = otlp_ca.transpose().map_err(failed)?;
    let config = Config {
        settings: Settings {
            image: args.image,
            core_addresses: args.core.concat(),
            injector_namespace: args.namespace,
            shared_prefixes: args.shared_prefix.concat(),
            ca_source: args.ca_config_map.map(CaSource::ConfigMap),
            token_audience: Some(args.token_audience).filter(|text| !text.is_empty()),
            kubernetes_version: args.kubernetes_version,
            default_exclusions: DefaultPortExclusions {
                outbound: args.mesh_outbound,
                inbound: args.mesh_inbound,
            },
            annotates_for_linkerd: !args.no_linkerd_ports,
            sets_seccomp_profile: !args.no_seccomp_profile,
            pull_secrets: args.pull_secrets.concat(),
            trace_url: args.trace_url,
            telemetry: TelemetrySettings {
                variables: args
                    .otel
                    .into_iter()
                    .filter(|(_, value)| !value.trim().is_empty())
                    .collect(),
                headers_secret: args.otlp_secret,
                ca: otlp_ca.map(|file| file.current().to_string()),
            },
            resources: args.resources.into_resources()?,
            blocks_host_network: args.host_network_blocked,
        },
        tls_config,
        ca_bundle,
        api_server: match args.kubernetes_version {
            Some(_) => None,
            None => Some(ApiServer::in_cluster()),
        },
    };
    let listeners = listeners::bind(args.listen).await?;
    for (address, _) in &listeners {
        tracing::info!("listening on https://{address}");
    }
    let listeners = listeners.into_iter().map(|(_, listener)| listener);
    let tokens = ShutdownTokens::default();
    let serving = server::serve(config, listeners.collect(), tokens.clone());
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        () = &mut serving => return Err(Failure::new(FAILED, "the webhook stopped")),
        _ = signals.next() => {}
    }
    let shutdown = async {
        tokens.draining.cancel();
        let close = async {
            tokio::time::sleep(SHUTDOWN_DELAY).await;
            tokens.closing.cancel();
        };
        tokio::join!(serving, close);
    };
    Ok(signals.run_shutdown(shutdown).await)
}
