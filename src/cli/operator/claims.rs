//! `sidelock claims`: the claims of one sidecar. `sidelock locks` also shows those of others.

use std::num::NonZeroUsize;

use super::lock_requests::fetch_list;
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::parse_all;
use crate::api::ClaimBody;
use crate::cli::exit::CommandResult;
use crate::cli::print;
use crate::cli::sidecar_endpoint::SidecarEndpoint;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the claims that hold or wait for locks
    List(ListClaimsArgs),
}

#[derive(Debug, clap::Args)]
pub struct ListClaimsArgs {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Maximum number of claims to list
    #[arg(long, default_value = "1000")]
    limit: NonZeroUsize,
}

pub async fn run(command: Command) -> CommandResult {
    match command {
        Command::List(args) => list(args).await,
    }
}

async fn list(args: ListClaimsArgs) -> CommandResult {
    let client = LockClient::Sidecar(args.sidecar.client()?);
    let list = fetch_list(&client, "/v1/claims", "", args.limit.get()).await?;
    if args.json {
        return print::json(&list);
    }
    let rows = parse_all(&list.items)?.iter().map(claim_row).collect();
    print::table(
        &["CLAIM", "STATE", "LOCKS", "TOKEN", "EXPIRES IN", "SAFE FOR"],
        rows,
        "no claims",
    )
}

fn claim_row(claim: &ClaimBody) -> Vec<String> {
    let locks = &claim.locks;
    let names: Vec<&str> = locks.iter().map(|lock| lock.name).collect();
    let tokens: Vec<String> = locks
        .iter()
        .map(|lock| print::optional(lock.token))
        .collect();
    let state = match &claim.reason {
        Some(reason) => format!("{} ({reason})", claim.state),
        None => claim.state.to_owned(),
    };
    vec![
        claim.claim_id.to_owned(),
        state,
        names.join(", "),
        tokens.join(", "),
        print::format_millis(claim.expires_in_ms),
        print::format_millis(claim.safe_for_ms),
    ]
}
