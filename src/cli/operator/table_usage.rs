//! `sidelock cluster usage`: who uses the memory of the lock table.

use serde_json::Value;

use crate::admin_client::parse;
use crate::cli::exit::{CommandResult, FAILED, Failure};
use crate::cli::print;
use crate::config::byte_size::HumanBytes;
use crate::config::releases::too_old;
use crate::views::cluster::{ClusterStatusBody, TableUsageBody};

/// `answer` is that of `GET /v1/cluster`.
pub(super) fn print_usage(answer: &Value, as_json: bool) -> CommandResult {
    let status: ClusterStatusBody = parse(answer)?;
    let node = status.node;
    match status.table_usage {
        // The original also has the fields of later releases.
        Some(_) if as_json => print::json(&answer["table_usage"]),
        Some(usage) => print_table(&usage),
        None if status.members.is_empty() => Err(Failure::unavailable(format!(
            "node {node} belongs to no cluster"
        ))),
        None => Err(Failure::new(FAILED, too_old(&format!("node {node}")))),
    }
}

fn print_table(usage: &TableUsageBody) -> CommandResult {
    let quota = match usage.quota_bytes {
        Some(quota) => format!(" of {}", HumanBytes(quota)),
        None => ", without a quota".to_owned(),
    };
    print::line(&format!(
        "claims use {}{quota}; history {}; ended ids {}",
        HumanBytes(usage.claim_bytes),
        HumanBytes(usage.history_bytes),
        HumanBytes(usage.ended_id_bytes),
    ))?;
    let rows = usage.identities.iter().map(|own| {
        let identity = match own.identity.as_str() {
            "" => "(before table version 3)",
            identity => identity,
        };
        let memory = HumanBytes(own.bytes).to_string();
        vec![identity.to_owned(), own.claims.to_string(), memory]
    });
    print::table(
        &["IDENTITY", "CLAIMS", "MEMORY"],
        rows.collect(),
        "no claims",
    )
}
