//! Reads the label and the annotations `sidelock.dev/...` with which the author of a pod configures its sidecar. Invalid
//! values are ignored with a warning, so that they never keep a pod from starting.

use super::pod::Pod;
use super::resources::{CPU, MEMORY, SidecarResources};
use super::settings::SIDECAR_PORTS;
use super::warnings::{Warnings, quoted};
use sidelock_config::duration;

/// All labels and annotations of this project begin with it.
const PREFIX: &str = "sidelock.dev/";
/// The label that requests a sidecar, on a pod or its namespace.
pub(super) const INJECT_LABEL: &str = "sidelock.dev/inject";
/// The injector sets this annotation to its own version when it adds a sidecar.
pub(super) const INJECTED: &str = "sidelock.dev/injected";
/// The injector stores the certificate authorities here, and the downward API makes them a file for the sidecar.
pub(super) const CA: &str = "sidelock.dev/ca";

const TTL: &str = "sidelock.dev/ttl";
const SOCKET: &str = "sidelock.dev/socket";
const REDIS: &str = "sidelock.dev/redis";
const LOG_LEVEL: &str = "sidelock.dev/log-level";
pub(super) const OTLP_ENDPOINT: &str = "sidelock.dev/otlp-endpoint";
pub(super) const OTLP_PROTOCOL: &str = "sidelock.dev/otlp-protocol";
pub(super) const OTLP_SECRET: &str = "sidelock.dev/otlp-secret";
pub(super) const OTLP_CA: &str = "sidelock.dev/otlp-ca";
pub(super) const TRACE_RATIO: &str = "sidelock.dev/trace-ratio";
pub(super) const SERVICE_NAME: &str = "sidelock.dev/service-name";
/// The annotations for authors of pods.
const OPTIONS: [&str; 14] = [
    TTL,
    SOCKET,
    REDIS,
    LOG_LEVEL,
    CPU.request,
    CPU.limit,
    MEMORY.request,
    MEMORY.limit,
    OTLP_ENDPOINT,
    OTLP_PROTOCOL,
    OTLP_SECRET,
    OTLP_CA,
    TRACE_RATIO,
    SERVICE_NAME,
];

/// The port for the value `true`, which Redis has by default.
const REDIS_PORT_DEFAULT: u16 = 6379;
/// The sidecar has no right to lower ports.
const PORT_MIN: u16 = 1024;

/// The path of the socket for the value `true`.
const SOCKET_DEFAULT: &str = "/run/sidelock/sidelock.sock";
/// The directory of the socket must have this name. A volume is mounted there in all containers and would hide the files of
/// an existing directory.
const SOCKET_DIR_NAME: &str = "sidelock";
/// The kernel accepts no longer path for a socket.
const SOCKET_PATH_BYTES_MAX: usize = 107;
const LOG_FILTER_BYTES_MAX: usize = 256;

/// The valid options of one pod.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PodOptions {
    /// The TTL of the session, in the syntax of the sidecar's command line.
    pub(super) ttl: Option<String>,
    pub(super) socket: Option<SidecarSocket>,
    /// The port for Redis clients.
    pub(super) redis_port: Option<u16>,
    pub(super) log_filter: Option<String>,
    pub(super) resources: SidecarResources,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SidecarSocket {
    pub(super) path: String,
    /// The parent directory of `path`, where the volume is mounted.
    pub(super) dir: String,
}

impl PodOptions {
    pub(super) fn from_annotations(
        pod: &Pod<'_>,
        resources: &SidecarResources,
        warnings: &mut Warnings,
    ) -> Self {
        warn_about_unknown(pod, warnings);
        let value = |name: &str| pod.annotation(name).map(str::trim).map(str::to_owned);
        let (ttl, socket, log_filter) = (value(TTL), value(SOCKET), value(LOG_LEVEL));
        Self {
            ttl: ttl.filter(|text| is_valid_ttl(text, warnings)),
            socket: socket.and_then(|text| SidecarSocket::parse(&text, warnings)),
            redis_port: value(REDIS).and_then(|text| parse_redis_port(&text, pod, warnings)),
            log_filter: log_filter.filter(|text| is_valid_log_filter(text, warnings)),
            resources: resources.for_pod(pod, warnings),
        }
    }
}

/// Whether the pod or its namespace requests a sidecar. If the pod has no label, its namespace has one: otherwise the API
/// server would not call the webhook.
pub(super) fn is_injection_enabled(pod: &Pod<'_>, warnings: &mut Warnings) -> bool {
    match pod.label(INJECT_LABEL) {
        None | Some("true") => true,
        Some("false") => false,
        Some(other) => {
            let value = quoted(other);
            warnings.add(format_args!(
                "label {INJECT_LABEL} ignored: {value} is neither \"true\" nor \"false\""
            ));
            true
        }
    }
}

fn warn_about_unknown(pod: &Pod<'_>, warnings: &mut Warnings) {
    for name in pod
        .annotation_names()
        .filter(|name| name.starts_with(PREFIX))
    {
        if name == INJECT_LABEL {
            warnings.add(format_args!("annotation {name} ignored: use a label"));
        } else if ![INJECTED, CA].contains(&name) && !OPTIONS.contains(&name) {
            let known = OPTIONS.map(|option| &option[PREFIX.len()..]).join(", ");
            let name = quoted(name);
            warnings.add(format_args!(
                "unknown annotation {name} ignored: use {known}"
            ));
        }
    }
}

fn is_valid_ttl(text: &str, warnings: &mut Warnings) -> bool {
    let ttl = duration::parse_session_ttl(text);
    if let Err(error) = &ttl {
        warnings.add_invalid(TTL, text, error);
    }
    ttl.is_ok()
}

fn parse_redis_port(text: &str, pod: &Pod<'_>, warnings: &mut Warnings) -> Option<u16> {
    let port = match text {
        "true" => Some(REDIS_PORT_DEFAULT),
        "false" => return None,
        port => port.parse().ok().filter(|port| *port >= PORT_MIN),
    };
    let mut used = pod.all_containers().flat_map(|container| container.ports());
    let reason = match port {
        None => format!("expected true, or a port from {PORT_MIN} to 65535"),
        Some(_) if pod.has_host_network() => {
            "with hostNetwork, everybody on the machine could use the port".to_owned()
        }
        Some(port) if SIDECAR_PORTS.contains(&port) => {
            format!("the sidecar needs port {port} for HTTP; choose another one")
        }
        Some(port) if used.any(|it| it == i32::from(port)) => {
            format!("the pod uses port {port}; choose another one")
        }
        Some(port) => return Some(port),
    };
    warnings.add_invalid(REDIS, text, reason);
    None
}

/// A filter is a list of levels, each for all modules or for one: `info,sidelock::sidecar=debug`.
fn is_valid_log_filter(text: &str, warnings: &mut Warnings) -> bool {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    let is_module = |name: &str| {
        let is_invalid = |c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':');
        !name.is_empty() && !name.contains(is_invalid)
    };
    let is_valid = text.len() <= LOG_FILTER_BYTES_MAX
        && text.split(',').all(|directive| {
            let (module, level) = directive.split_once('=').unwrap_or(("all", directive));
            is_module(module) && LEVELS.contains(&level.to_ascii_lowercase().as_str())
        });
    if !is_valid {
        warnings.add_invalid(LOG_LEVEL,
            text,
            "expected error, warn, info, debug, trace or off, or a list such as info,sidelock=debug",
        );
    }
    is_valid
}

impl SidecarSocket {
    fn parse(text: &str, warnings: &mut Warnings) -> Option<Self> {
        match text {
            "true" => Self::from_path(SOCKET_DEFAULT),
            "false" => None,
            path => {
                let socket = Self::from_path(path);
                if socket.is_none() {
                    let reason = format!(
                        "expected true, or a path in a directory named {SOCKET_DIR_NAME}, \
                         such as {SOCKET_DEFAULT}"
                    );
                    warnings.add_invalid(SOCKET, path, reason);
                }
                socket
            }
        }
    }

    fn from_path(path: &str) -> Option<Self> {
        let (dir, file_name) = path.rsplit_once('/')?;
        let (parent, dir_name) = dir.rsplit_once('/')?;
        let is_plain = |part: &str| {
            let is_special = |c: char| !(c.is_ascii_alphanumeric() || "._-".contains(c));
            !part.is_empty() && part != "." && part != ".." && !part.contains(is_special)
        };
        let parent_is_plain = match parent.strip_prefix('/') {
            Some(parts) => parts.split('/').all(is_plain),
            None => parent.is_empty(),
        };
        let is_valid = dir_name == SOCKET_DIR_NAME
            && is_plain(file_name)
            && parent_is_plain
            && path.len() <= SOCKET_PATH_BYTES_MAX;
        is_valid.then(|| Self {
            path: path.to_owned(),
            dir: dir.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::quantity::Quantity;
    use crate::resources::ResourceRequirement;

    fn parse_options(annotations: Value) -> (PodOptions, Vec<String>) {
        let pod = json!({
            "metadata": {"annotations": annotations},
            "spec": {"containers": [{"name": "app"}]},
        });
        let mut warnings = Warnings::default();
        let options = PodOptions::from_annotations(
            &Pod::parse(&pod).expect("a pod"),
            &SidecarResources::default(),
            &mut warnings,
        );
        (options, warnings.into_lines())
    }

    fn requirement(request: Option<&str>, limit: Option<&str>) -> ResourceRequirement {
        ResourceRequirement {
            request: request.and_then(Quantity::parse),
            limit: limit.and_then(Quantity::parse),
        }
    }

    #[test]
    fn defaults_apply_without_annotations() {
        let (options, warnings) = parse_options(json!({"other.dev/ttl": "x"}));
        assert_eq!(
            options.resources.memory,
            requirement(Some("32Mi"), Some("128Mi"))
        );
        assert_eq!(options.resources.cpu, requirement(Some("10m"), None));
        assert_eq!(
            (options.ttl, options.socket, options.log_filter),
            (None, None, None)
        );
        assert_eq!(warnings, [""; 0]);
    }

    #[test]
    fn a_request_is_never_above_its_limit() {
        for (annotations, request, limit) in [
            (json!({MEMORY.request: "256Mi"}), "256Mi", "256Mi"),
            (json!({MEMORY.request: "64Mi"}), "64Mi", "128Mi"),
            (json!({MEMORY.limit: "24Mi"}), "24Mi", "24Mi"),
            (json!({MEMORY.limit: "1Gi"}), "32Mi", "1Gi"),
            (
                json!({MEMORY.request: "1Gi", MEMORY.limit: "1024Mi"}),
                "1Gi",
                "1024Mi",
            ),
        ] {
            let (options, warnings) = parse_options(annotations.clone());
            assert_eq!(
                options.resources.memory,
                requirement(Some(request), Some(limit)),
                "{annotations}"
            );
            assert_eq!(warnings, [""; 0], "{annotations}");
        }
        let (options, warnings) =
            parse_options(json!({MEMORY.request: "2Gi", MEMORY.limit: "1Gi"}));
        assert_eq!(
            options.resources.memory,
            requirement(Some("32Mi"), Some("128Mi"))
        );
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        let (options, _) = parse_options(json!({CPU.limit: "5m"}));
        assert_eq!(options.resources.cpu, requirement(Some("5m"), Some("5m")));
    }

    #[test]
    fn a_socket_needs_a_directory_of_its_own() {
        for (path, dir) in [
            ("/run/sidelock/sidelock.sock", Some("/run/sidelock")),
            ("/sidelock/s", Some("/sidelock")),
            ("/a/b-c/sidelock/s.sock", Some("/a/b-c/sidelock")),
            ("/tmp/s.sock", None),
            ("/s.sock", None),
            ("s.sock", None),
            ("sidelock/s.sock", None),
            ("/run/sidelock/", None),
            ("/run/../sidelock/s", None),
            ("/run//sidelock/s", None),
            ("/run/sidelock/..", None),
            ("/run/side:lock/s", None),
            ("/run/sidelock/ä", None),
        ] {
            let socket = SidecarSocket::from_path(path);
            assert_eq!(socket.as_ref().map(|it| it.dir.as_str()), dir, "{path}");
        }
        let long = format!("/{}/sidelock/s", "a".repeat(SOCKET_PATH_BYTES_MAX));
        assert_eq!(SidecarSocket::from_path(&long), None);
    }

    #[test]
    fn log_filters_are_validated() {
        for text in [
            "info",
            "DEBUG",
            "off",
            "info,sidelock::sidecar=debug",
            "a_b=trace",
        ] {
            let (options, warnings) = parse_options(json!({LOG_LEVEL: text}));
            assert_eq!(options.log_filter.as_deref(), Some(text), "{warnings:?}");
        }
        for text in ["", "loud", "info,", "=info", "a b=info", "a=", "$(X)=info"] {
            let (options, warnings) = parse_options(json!({LOG_LEVEL: text}));
            assert_eq!(options.log_filter, None, "{text}");
            assert_eq!(warnings.len(), 1, "{text}");
        }
    }
}
