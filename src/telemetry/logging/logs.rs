//! Logs on stderr: readable lines on a terminal, JSON everywhere else. Also installs the layer that exports spans.

use std::io::IsTerminal;
use std::sync::Arc;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt, registry};

use super::log_rate_limit::LogRateLimit;
use super::{audit, output};
use crate::otlp::otlp_transport::Destination;
use crate::otlp::{resource, variables};
use crate::spans::{propagation, traces};
use sidelock_config::inert_text;
use sidelock_platform::clock::BootClock;

/// Hides openraft's own lines: it logs each step at `info`, and at `warn` ten calls per second to a node that is down. Its
/// API logs an error for each call that meets a stopping node; callers get that error anyway.
/// `core` logs what operators need to know. The exporters report only problems.
const DEFAULT_FILTER: &str =
    "info,openraft=error,openraft::raft=off,opentelemetry=warn,opentelemetry_sdk=warn";
/// The filter of [`LogOptions::quiet`].
pub const QUIET_FILTER: &str = "warn,openraft=error,openraft::raft=off";
/// The environment variable that sets another filter.
pub const FILTER_VARIABLE: &str = "SIDELOCK_LOG";

/// How a process writes its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Write JSON on a terminal too.
    pub json: bool,
    /// Write only warnings and errors, without timestamps, if the lines go to a terminal and are not JSON.
    pub quiet: bool,
}

impl LogOptions {
    /// Whether the log is for people, and not JSON.
    pub fn readable(self) -> bool {
        !self.json && std::io::stderr().is_terminal()
    }
}

/// Starts logs and traces of this process. `name` is the command, such as `sidecar`. The variable `SIDELOCK_LOG` sets the
/// filter, for example `info,sidelock::core=debug`. An invalid filter or exporter causes a warning, not a failure.
pub fn start(name: &str, options: LogOptions) {
    let readable = options.readable();
    let quiet = readable && options.quiet;
    let default_filter = if quiet { QUIET_FILTER } else { DEFAULT_FILTER };
    let (filter, filter_error) = match filter_from_env() {
        Ok(filter) => (filter, None),
        Err(error) => (None, Some(error)),
    };
    let lines = fmt::layer().with_writer(|| &output::STDERR);
    let lines = if quiet {
        lines
            .fmt_fields(InertFields)
            .compact()
            .with_target(false)
            .without_time()
            .boxed()
    } else if readable {
        lines
            .fmt_fields(InertFields)
            .compact()
            .with_target(false)
            .boxed()
    } else {
        lines.json().flatten_event(true).boxed()
    };
    let filter = filter.unwrap_or_else(|| EnvFilter::new(default_filter));
    let lines = lines
        .with_filter(LogRateLimit::new(Arc::new(BootClock)))
        .with_filter(with_audit_trail(filter));
    let (spans, export_error) = match traces::export_layer(&resource::describe(name)) {
        Ok(layer) => (layer, None),
        Err(error) => (None, Some(error)),
    };
    // Tests that run two servers in one process call this twice. The first call wins.
    if registry().with(lines).with(spans).try_init().is_err() {
        tracing::debug!("logging was already started");
    }
    if let Some(error) = filter_error {
        tracing::warn!(%error, default_filter, "SIDELOCK_LOG is invalid; using the default filter");
    }
    if let Some(error) = export_error {
        tracing::warn!(error, "cannot export traces");
    }
    variables::warn_about_unsupported();
    Destination::preload();
    propagation::check_configuration();
}

/// Escapes control characters in the fields of readable lines. In a whole line, `output` could not tell them from
/// colours and line breaks.
struct InertFields;

impl<'w> FormatFields<'w> for InertFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'w>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&inert_text::escape(&text))
    }
}

/// The filter of `SIDELOCK_LOG`, if the variable is set.
fn filter_from_env() -> Result<Option<EnvFilter>, tracing_subscriber::filter::ParseError> {
    let text = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    match text.trim() {
        "" => Ok(None),
        text => EnvFilter::try_new(with_crate_names(text)).map(Some),
    }
}

/// No filter switches the audit trail off. This directive replaces one for the same target, and overrides all wider ones.
fn with_audit_trail(filter: EnvFilter) -> EnvFilter {
    let directive = format!("{}=info", audit::TARGET).parse();
    filter.add_directive(directive.expect("the target is a path"))
}

/// Users name a layer by its public path, `sidelock::core`, but the layer logs under its crate's name, `sidelock_core`. Only
/// `sidelock::cli` and `sidelock::trace` are no crates, so each directive stays and gets a twin.
fn with_crate_names(filter: &str) -> String {
    // The keeper's name in earlier releases.
    let twins = filter.replace("sidelock::cli::keeper", "sidelock::keeper");
    format!("{filter},{}", twins.replace("sidelock::", "sidelock_"))
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;

    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn fields_of_a_readable_line_are_inert() {
        let (reader, writer) = std::io::pipe().unwrap();
        let lines = fmt::layer()
            .fmt_fields(InertFields)
            .compact()
            .with_writer(Arc::new(writer));
        let guard = registry().with(lines).set_default();
        tracing::info!(identity = %"a\u{1b}[2J\n\u{9b}\u{202e}b", "attached");
        drop(guard);
        let mut line = String::new();
        std::io::BufReader::new(reader)
            .read_line(&mut line)
            .unwrap();
        assert!(
            line.contains(r"attached identity=a\u001b[2J\u000a\u009b\u202eb"),
            "{line:?}"
        );
    }

    #[test]
    fn no_filter_switches_the_audit_trail_off() {
        for filter in ["off", "error", "sidelock=off", "sidelock::audit=off"] {
            let filter = with_audit_trail(EnvFilter::new(with_crate_names(filter)));
            let _guard = registry().with(filter).set_default();
            assert!(enabled!(target: audit::TARGET, Level::INFO));
        }
    }

    #[test]
    fn a_filter_may_name_a_layer_by_its_public_path() {
        let filter = with_crate_names("info,sidelock::core=debug,sidelock::cli=debug");
        let _guard = registry().with(EnvFilter::new(filter)).set_default();
        assert!(enabled!(target: "sidelock_core::raft", Level::DEBUG));
        assert!(enabled!(target: "sidelock::cli::entry", Level::DEBUG));
        assert!(!enabled!(target: "sidelock_sidecar::runtime", Level::DEBUG));
    }
}
