//! The options, the report and the exit code of a drill.

use std::path::PathBuf;

use reqwest::Method;
use serde_json::{Value, json};

use super::checks::{Outcome, run_checks};
use crate::admin_client::{Client, REQUEST_TIMEOUT};
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::backup_download::download_to_file;
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::cli::scratch_dir::ScratchDir;
use crate::config::duration::HumanDuration;
use crate::core::backup::last_success::RecoveryTask;
use crate::platform::clock::{BootClock, Clock, Instant};
use crate::platform::private_files;

/// Check that a backup can be restored
///
/// Restores the backup into a throw-away cluster on this machine, and checks that the cluster works.
///
/// Takes a backup of the running cluster, or uses FILE. The throw-away cluster contacts no other machine, and no sidecar finds
/// it. Exits with 1 if a check fails.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    core: CoreEndpoint,
    /// Backup to use. Default: a new one of the running cluster
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(args: Args, scratch: &mut ScratchDir) -> CommandResult {
    let began = BootClock.now();
    private_files::restrict_umask();
    let dir = scratch.create("sidelock-drill-")?;
    let source = match &args.file {
        Some(_) => None,
        None => Some(args.core.client()?),
    };
    let file = args.file.unwrap_or_else(|| dir.join("backup"));
    let is_confirmed = match &source {
        Some(client) => download_to_file(client, &file, RecoveryTask::Drill, || Ok(())).await?,
        None => false,
    };
    let outcomes = run_checks(&file, &dir).await;
    report(&outcomes, began, args.json)?;
    if outcomes.iter().any(|outcome| outcome.result.is_err()) {
        return Err(Failure::new(exit::FAILED, "the drill has failed"));
    }
    if let Some(client) = source.filter(|_| is_confirmed) {
        record_success(&client).await?;
    }
    Ok(exit::OK)
}

/// The node remembers the time for its metric.
async fn record_success(client: &Client) -> Result<(), Failure> {
    let path = "/v1/backup/drilled";
    client
        .request(Method::POST, path, None, REQUEST_TIMEOUT)
        .await?;
    Ok(())
}

fn report(outcomes: &[Outcome], began: Instant, as_json: bool) -> Result<(), Failure> {
    let took = BootClock.now().since(began);
    if as_json {
        let checks: Vec<Value> = outcomes.iter().map(outcome_json).collect();
        let passed = outcomes.iter().all(|outcome| outcome.result.is_ok());
        let body = json!({ "passed": passed, "took_ms": took.as_millis(), "checks": checks });
        return print::json(&body).map(drop);
    }
    for outcome in outcomes {
        let (word, detail) = match &outcome.result {
            Ok(detail) => ("ok", detail),
            Err(detail) => ("FAILED", detail),
        };
        let took = HumanDuration(outcome.took);
        print::line(&format!("{word:<7} {}: {detail} ({took})", outcome.name))?;
    }
    print::line(&format!("the drill took {}", HumanDuration(took))).map(drop)
}

fn outcome_json(outcome: &Outcome) -> Value {
    let (passed, detail) = match &outcome.result {
        Ok(detail) => (true, detail),
        Err(detail) => (false, detail),
    };
    json!({
        "name": outcome.name,
        "passed": passed,
        "detail": detail,
        "took_ms": outcome.took.as_millis(),
    })
}
