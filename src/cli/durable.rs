//! `sidelock acquire`, `renew` and `release`: a lock that outlives the process that took it, for shells and pipelines.

use std::time::Duration;

use super::claim::acquire::{self, acquire};
use super::claim::args::{ClaimArgs, ClaimSpec, DURABLE_TTL_DEFAULT};
use super::exit::{self, CommandResult, Failure};
use super::print;
use super::run::{Signals, wait_for_termination};
use crate::admin_client::{Client, ClientError, encode_path_segment};
use crate::cli::sidecar_endpoint::SidecarEndpoint;
use crate::config::duration;
use crate::platform::detached;
use crate::table::id::ClaimId;
use crate::telemetry::logging::output::STDOUT;
use crate::views::policies::{PolicyList, TtlRule};

/// A sidecar answers from its copy of the policies. A new one waits for up to 3 s for that copy.
const POLICY_TIMEOUT: Duration = Duration::from_secs(4);

const NEEDS_CLAIM_ID: &str = "pass the claim id that `sidelock acquire` printed, not the name of the lock. \
    Without that id, an operator can free the lock with `sidelock locks break NAME --reason TEXT`";

const EXIT_CODES: &str = "\
Exit codes:
  0            the lock is held
  1            the lock was not acquired; -E sets another code
  64           wrong arguments
  69           no sidecar, or no quorum";

/// Take a lock that outlives this process
///
/// Prints the claim id. The lock is held until `sidelock release ID`, or until the lease (--ttl) expires, whatever happens to this machine. `sidelock renew ID` starts the lease again.
/// You can renew and release the lock through any sidecar. Anybody who knows the id can do so, so keep it secret.
///
///     id=$(sidelock acquire deploy/prod --ttl 30m --wait 5m)
///     sidelock renew "$id" --ttl 30m
///     sidelock release "$id"
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment, after_help = duration::HELP, after_long_help = format!("{}\n\n{EXIT_CODES}", duration::HELP))]
pub struct AcquireArgs {
    #[command(flatten)]
    claim: ClaimArgs,
    /// Lease of the lock, 500ms to 31d. It is not renewed by itself. Default: that of the lock's policy, or 1m
    #[arg(long, value_name = "TIME", value_parser = duration::parse_durable_lease)]
    ttl: Option<Duration>,
    /// Print the whole claim as JSON
    #[arg(long)]
    json: bool,
}

/// Renew a lock that `sidelock acquire` took
///
/// Exit code 75 if the lock was lost.
#[derive(Debug, clap::Args)]
#[command(after_help = duration::HELP)]
pub struct RenewArgs {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// New length of the lease, counted from now, 500ms to 31d. A renewal never makes the lease end sooner. Default: the
    /// previous length
    #[arg(long, value_name = "TIME", value_parser = duration::parse_durable_lease)]
    ttl: Option<Duration>,
    /// Print the whole claim as JSON
    #[arg(long)]
    json: bool,
    /// Claim id that `sidelock acquire` printed
    id: String,
}

/// Release a lock that `sidelock acquire` took
///
/// Exits with 0 even if the lock was already released, and with 75 if the lock had been lost.
#[derive(Debug, clap::Args)]
pub struct ReleaseArgs {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Claim id that `sidelock acquire` printed
    id: String,
}

pub async fn run_acquire(args: AcquireArgs) -> CommandResult {
    let client = args.claim.sidecar.client()?;
    // As on a terminal, so that Ctrl-Z keeps its effect.
    let mut signals = Signals::new(true)?;
    let mut id = format!("{:032x}", rand::random::<u128>());
    let acquire_and_print = async {
        let spec = ClaimSpec {
            args: &args.claim,
            ttl: match args.ttl {
                Some(ttl) => Some(ttl),
                None => default_ttl(&client, &args.claim.name).await,
            },
            program: "sidelock acquire",
            is_durable: true,
        };
        let Some(lock) = acquire(&client, &spec, &mut id).await? else {
            return Ok(args.claim.conflict_exit_code());
        };
        let printed = print_claim(&client, &lock.claim_id, args.json).await;
        if printed.is_err() {
            acquire::give_back(&client, &lock.claim_id).await;
        }
        printed
    };
    let code = tokio::select! {
        result = acquire_and_print => return result,
        code = wait_for_termination(&mut signals) => code,
    };
    acquire::give_back(&client, &id).await;
    Ok(code)
}

/// The lease that the sidecar would give a claim that states none. Knowing it, the command can ask for a shorter one first.
/// `None` if the sidecar does not answer in time.
async fn default_ttl(client: &Client, lock: &str) -> Option<Duration> {
    let path = format!("/v1/policies?lock={}", encode_path_segment(lock));
    let client = client.with_read_timeout(POLICY_TIMEOUT);
    let policies: PolicyList = client.read(&path).await.ok()?;
    let rule = policies.items.first().and_then(|policy| policy.ttl_ms);
    let TtlRule { default, max } = rule.unwrap_or_default();
    let from_ms = |ms: u32| Duration::from_millis(ms.into());
    let ttl = default.map_or(DURABLE_TTL_DEFAULT, from_ms);
    Some(max.map_or(ttl, |max| ttl.min(from_ms(max))))
}

/// Unlike for other output, a closed pipe is an error: nobody could release the lock.
async fn print_claim(client: &Client, id: &str, as_json: bool) -> CommandResult {
    let text = match as_json {
        true => format!("{:#}", client.get(&format!("/v1/claims/{id}")).await?),
        false => id.to_owned(),
    };
    // While a full pipe holds up the id, a signal must still give the lock back.
    let written = detached::run(move || STDOUT.write_line(&text)).await;
    match written.flatten() {
        Ok(()) => Ok(exit::OK),
        Err(error) => Err(Failure::new(
            exit::FAILED,
            format!("cannot print the claim id: {error}"),
        )),
    }
}

pub async fn run_renew(args: RenewArgs) -> CommandResult {
    check_claim_id(&args.id)?;
    let client = args.sidecar.client()?;
    let path = format!("/v1/claims/{}/renew", encode_path_segment(&args.id));
    let renewed = client.post(&path, &acquire::renewal_body(args.ttl)).await;
    match renewed.map_err(lost_or_failed)? {
        claim if args.json => print::json(&claim),
        _ => Ok(exit::OK),
    }
}

pub async fn run_release(args: ReleaseArgs) -> CommandResult {
    check_claim_id(&args.id)?;
    let client = args.sidecar.client()?;
    let released = acquire::release(&client, &encode_path_segment(&args.id)).await;
    released.map_err(lost_or_failed)?;
    Ok(exit::OK)
}

/// The error leaves out the text, which may be a secret id with a stray character.
fn check_claim_id(id: &str) -> Result<(), Failure> {
    let checked = ClaimId::parse(id).map(drop);
    checked.map_err(|_| Failure::usage(format_args!("this is not a claim id; {NEEDS_CLAIM_ID}")))
}

fn lost_or_failed(error: ClientError) -> Failure {
    let failure = Failure::from(error.clone());
    match error.code() {
        "claim-lost" => Failure::new(exit::LOCK_LOST, failure.message),
        // A name such as `report` has the syntax of an id.
        "not-found" => Failure::new(
            exit::FAILED,
            format_args!("{}; {NEEDS_CLAIM_ID}", failure.message),
        ),
        _ => failure,
    }
}
