//! What the leader reports about locks: metrics, spans, log lines, failed attempts and the exported history.

pub(crate) mod attempt_log;
pub(crate) mod claim_reports;
pub(crate) mod history_export;
pub(crate) mod leader_telemetry;
pub(crate) mod observed_waits;
pub(crate) mod present_holders;
