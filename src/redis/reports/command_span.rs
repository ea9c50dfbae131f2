//! The span of a command. Only its effect shows whether a script renews or releases, so the span is created at the end.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::PendingSpan;

/// Exported when it is dropped, unless the command was routine and has succeeded.
#[derive(Debug)]
pub struct CommandSpan {
    pending: PendingSpan,
    command: &'static str,
    key: OnceLock<String>,
    error_code: OnceLock<&'static str>,
    /// A read, a keep-alive or a command that is only queued.
    is_routine: bool,
    has_renewed_or_released: AtomicBool,
    /// Redisson renews many keys with one script, of which some can fail.
    has_other_outcome: AtomicBool,
}

impl CommandSpan {
    /// `None` if the command is not sampled.
    pub fn begin(command: &'static str, is_routine: bool) -> Option<Arc<Self>> {
        // The protocol has no place for a trace context.
        let no_parent = HashMap::new();
        Some(Arc::new(Self {
            pending: PendingSpan::sample(command, &no_parent)?,
            command,
            key: OnceLock::new(),
            error_code: OnceLock::new(),
            is_routine,
            has_renewed_or_released: AtomicBool::new(false),
            has_other_outcome: AtomicBool::new(false),
        }))
    }

    pub fn trace_id(&self) -> Arc<str> {
        self.pending.trace_id().into()
    }

    /// The `traceparent` for a child. A span with a child is always exported.
    pub fn adopt_child(&self) -> String {
        self.record_outcome(false);
        self.pending.traceparent()
    }

    pub fn set_key(&self, key: &[u8]) {
        self.key
            .get_or_init(|| String::from_utf8_lossy(key).into_owned());
    }

    pub fn set_error(&self, code: &'static str) {
        self.error_code.get_or_init(|| code);
    }

    /// A transaction of the command has ended.
    pub fn record_outcome(&self, renews_or_releases: bool) {
        match renews_or_releases {
            true => self.has_renewed_or_released.store(true, Ordering::Relaxed),
            false => self.has_other_outcome.store(true, Ordering::Relaxed),
        }
    }
}

impl Drop for CommandSpan {
    fn drop(&mut self) {
        let renews_or_releases =
            *self.has_renewed_or_released.get_mut() && !*self.has_other_outcome.get_mut();
        let error_code = self.error_code.take();
        if (self.is_routine || renews_or_releases) && error_code.is_none() {
            return;
        }
        let span = self.pending.start(&format!("redis {}", self.command));
        if let Some(key) = self.key.take() {
            span.set_attribute(names::LOCK_NAME, key);
        }
        if let Some(code) = error_code {
            span.set_error(code);
        }
    }
}
