//! `sidelock consents`: decides about claims that need the consent of others.

use super::routing::coverage::note_silent;
use crate::admin_client::{encode_path_segment, parse};
use crate::api::ConsentRequestBody;
use crate::cli::exit::{self, CommandResult};
use crate::cli::print;
use crate::cli::sidecar_endpoint::SidecarEndpoint;
use crate::views::consents::{ConsentItem, ConsentList};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the claims that this sidecar may approve or deny
    List(ListArgs),
    /// Agree to a claim
    Approve(VoteArgs),
    /// Deny a claim
    Deny(VoteArgs),
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
pub struct VoteArgs {
    #[command(flatten)]
    sidecar: SidecarEndpoint,
    /// Id from `sidelock consents list`
    id: String,
    /// Reason, for the claimant. Up to 512 bytes
    #[arg(long, default_value = "")]
    reason: String,
}

pub async fn run(command: Command) -> CommandResult {
    match command {
        Command::List(args) => list(args).await,
        Command::Approve(args) => vote(args, true).await,
        Command::Deny(args) => vote(args, false).await,
    }
}

async fn list(args: ListArgs) -> CommandResult {
    let answer = args.sidecar.client()?.get("/v1/consents").await?;
    let list: ConsentList = parse(&answer)?;
    note_silent(&list.missing_clusters);
    if args.json {
        return print::json(&answer);
    }
    let rows = list.items.into_iter().map(consent_row).collect();
    print::table(
        &["ID", "LOCKS", "CLAIMANT", "AGREED", "NEEDED"],
        rows,
        "no claims await your consent",
    )
}

fn consent_row(item: ConsentItem) -> Vec<String> {
    vec![
        item.claim_id,
        item.locks.join(", "),
        item.claimant,
        item.given.join(", "),
        item.needed.to_string(),
    ]
}

async fn vote(args: VoteArgs, approves: bool) -> CommandResult {
    let client = args.sidecar.client()?;
    let path = format!("/v1/claims/{}/consent", encode_path_segment(&args.id));
    let body = ConsentRequestBody {
        approve: Some(approves),
        reason: Some(args.reason),
    };
    client.post(&path, &body).await?;
    Ok(exit::OK)
}
