//! `sidelock policies`: shows and sets the rules for locks by name prefix.

use std::path::{Path, PathBuf};

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::core_endpoint::CoreEndpoint;
use super::policy_file;
use super::policy_warnings::{
    warn_of_dropped_guards, warn_of_missing_namespaces, warn_of_mistakes,
};
use super::routing::coverage::note_missing;
use super::routing::targets::{ClusterChoice, Targets};
use crate::admin_client::fleet::allow_absent;
use crate::admin_client::{Client, REQUEST_TIMEOUT, encode_path_segment, parse};
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::print;
use crate::cli::sidecar_endpoint::SidecarEndpoint;
use crate::cli::sourced_args::SourcedArgs;
use crate::table::apply::policy_set::{differences, single_changes};
use crate::table::command::PolicySet;
use crate::table::fleet::hash_slot::HashSlot;
use crate::table::version::Feature;
use crate::views::cluster::ClusterStatusBody;
use crate::views::policies::{OrderRule, PolicyBody, PolicyList, PolicyReplacement};

/// Show and set rules for locks by name prefix
///
/// A lock follows only the policy with the longest matching prefix, and inherits nothing from shorter prefixes. Changes need
/// the `admin` right. `list` and `get` ask a sidecar if you pass --url. They also do so if you set no --core-url and no node
/// listens at its default address.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    clusters: ClusterChoice,
    #[command(flatten)]
    core: CoreEndpoint,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List all policies
    List {
        #[command(flatten)]
        sidecar: SourcedArgs<SidecarEndpoint>,
    },
    /// Show the policy of a prefix
    Get {
        #[command(flatten)]
        sidecar: SourcedArgs<SidecarEndpoint>,
        /// Start of the lock names
        prefix: String,
    },
    /// Replace the policies of all clusters with those in a YAML file, and print the differences
    ///
    /// The file has a list under the key `policies`. Each item has a `prefix` and the rules for that prefix. Policies that are
    /// not in the file are deleted. In each cluster, all policies change at once, or none does.
    Apply {
        /// YAML file, or `-` for the standard input
        file: PathBuf,
        /// Only check the file and print the differences
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete the policy of a prefix
    Delete {
        /// Start of the lock names
        prefix: String,
    },
}

pub async fn run(args: Args) -> CommandResult {
    let (node, only) = (args.core.client()?, args.clusters.only_cluster.as_deref());
    let read = async |sidecar: SourcedArgs<SidecarEndpoint>, path: &str| {
        let has_only_sidecar =
            || args.core.is_unused_default() && !sidecar.options.is_unused_default();
        match only.is_none() && (sidecar.is_flag("url") || has_only_sidecar()) {
            true => Ok(sidecar.options.client()?.get(path).await?),
            false => read(&node, only, path).await,
        }
    };
    match args.command {
        Command::List { sidecar } => list(read(sidecar, "/v1/policies").await?, args.json),
        Command::Get { sidecar, prefix } => {
            print::warn_of_prefix(&prefix);
            print::json(&read(sidecar, &policy_path(&prefix)).await?)
        }
        Command::Apply { file, dry_run } => apply(&node, only, &file, dry_run).await,
        Command::Delete { prefix } => {
            print::warn_of_prefix(&prefix);
            let targets = Targets::for_changes(&node, only).await?;
            targets.covered.delete(&policy_path(&prefix)).await?;
            Ok(exit::OK)
        }
    }
}

/// Returns the answer of the first cluster, and notes each cluster for which it does not hold.
async fn read(node: &Client, only: Option<&str>, path: &str) -> Result<Value, Failure> {
    let get = async |node: Client| allow_absent(node.get(path).await);
    let targets = Targets::for_reads(node, only).await?;
    let mut results = targets.covered.ask_all(get).await;
    let first = results.remove(0).1?;
    for (cluster, result) in results {
        match result {
            Ok(other) if other.as_ref().ok() == first.as_ref().ok() => {}
            Ok(_) => note_missing(&cluster, "its policies differ, see `sidelock fleet status`"),
            Err(failure) => note_missing(&cluster, &failure.message),
        }
    }
    Ok(first?)
}

fn list(answer: Value, as_json: bool) -> CommandResult {
    let list = parse::<PolicyList>(&answer);
    // JSON also shows the policies of a later release, whose values are unknown here.
    if let Ok(list) = &list {
        warn_of_mistakes(&list.items);
    }
    if as_json {
        return print::json(&answer);
    }
    let list = list?;
    if PolicyList::deserialize(&answer).is_err() {
        print::note("some policies have rules of a later release: --json shows them");
    }
    let rows = list.items.into_iter().map(policy_row).collect();
    print::table(&["PREFIX", "OWNER", "RULES"], rows, "no policies")
}

fn policy_row(mut policy: PolicyBody) -> Vec<String> {
    let prefix = policy.prefix.take().unwrap_or_default();
    let owner = policy.owner.take().unwrap_or_default();
    policy.description = None;
    let rules = json!(policy);
    let rules = rules.as_object().into_iter().flatten();
    let rules: Vec<String> = rules
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    vec![format!("{prefix:?}"), owner, rules.join(" ")]
}

pub async fn apply(node: &Client, only: Option<&str>, file: &Path, dry_run: bool) -> CommandResult {
    let items = policy_file::read(file)?;
    warn_of_mistakes(&items);
    warn_of_dropped_guards(&items);
    let list = PolicyList { items };
    let wanted = list.to_set();
    let wanted =
        wanted.map_err(|error| Failure::usage(format_args!("{}: {error}", file.display())))?;
    let targets = match dry_run {
        true => Targets::for_reads(node, only).await?,
        false => Targets::for_changes(node, only).await?,
    };
    warn_of_missing_namespaces(node, &list.items).await;
    if targets.is_fleet() {
        warn_of_cluster_limits(&wanted);
    }
    let apply = async |node| apply_to_cluster(&node, &wanted, dry_run).await;
    if !dry_run {
        return print_changes(&targets.covered.change_all(apply).await?);
    }
    let mut changes = Vec::new();
    for (cluster, result) in targets.covered.ask_all(apply).await {
        match result {
            Err(Failure { exit_code, message }) if targets.is_fleet() => {
                return Err(Failure::new(
                    exit_code,
                    format!("cluster {cluster}: {message}"),
                ));
            }
            lines => changes.push((cluster, lines?)),
        }
    }
    print_changes(&changes)
}

/// A cluster sees only the claims of its own locks. A prefix with a whole tag keeps all its locks in one cluster.
fn warn_of_cluster_limits(policies: &PolicySet) {
    for policy in PolicyList::new(policies).items {
        let prefix = policy.prefix.unwrap_or_default();
        let slot = common_slot(&prefix);
        let is_apart = |other: &String| slot.is_none() || common_slot(other) != slot;
        let mut limits = Vec::new();
        if policy.max_claims.is_some() && slot.is_none() {
            limits.push("`max_claims` counts in each cluster separately");
        }
        if policy.after.iter().any(is_apart) {
            limits.push(match policy.order {
                Some(OrderRule::Enforce) => "`after` is enforced only among locks of one cluster",
                Some(OrderRule::Warn) | None => {
                    "`after` is checked only among locks of one cluster"
                }
            });
        }
        for limit in limits {
            print::note(&format!(
                "warning: {prefix:?}: {limit}; a common {{tag}} keeps locks together"
            ));
        }
    }
}

/// The slot of all names with this prefix, if the prefix decides it.
fn common_slot(prefix: &str) -> Option<HashSlot> {
    let (tag, _) = prefix.split_once('{')?.1.split_once('}')?;
    (!tag.is_empty()).then(|| HashSlot::of(prefix))
}

/// Prints the lines once if they are the same for all clusters.
fn print_changes(changes: &[(String, Vec<String>)]) -> CommandResult {
    let is_uniform = changes.windows(2).all(|pair| pair[0].1 == pair[1].1);
    let shown = if is_uniform { 1 } else { changes.len() };
    for (cluster, lines) in changes.iter().take(shown) {
        if !is_uniform && !lines.is_empty() {
            print::line(&format!("cluster {cluster}:"))?;
        }
        for line in lines {
            print::line(line)?;
        }
    }
    Ok(exit::OK)
}

/// Returns a line for each difference.
async fn apply_to_cluster(
    client: &Client,
    wanted: &PolicySet,
    dry_run: bool,
) -> Result<Vec<String>, Failure> {
    let path = match dry_run {
        true => "/v1/policies",
        false => "/v1/policies?consistency=linearizable",
    };
    // Unlike `parse`, this refuses the rules of a later release, which the change would drop unseen.
    let current = PolicyList::deserialize(client.get(path).await?);
    let unknown = |error| Failure::unavailable(format_args!("unexpected response: {error}"));
    let current = current.map_err(unknown)?.to_unchecked_set();
    let changes = differences(&current, wanted);
    if dry_run {
        check_table_version(client, &current, wanted).await?;
    } else if !changes.is_empty() {
        let items = PolicyList::new(wanted).items;
        let body = json!(PolicyReplacement { items });
        let put = client.request(Method::PUT, "/v1/policies", Some(&body), REQUEST_TIMEOUT);
        put.await?;
    }
    let lines = changes.into_iter().map(|(prefix, policy)| {
        match policy.map(|policy| json!(PolicyBody::new(&prefix, &policy))) {
            None => format!("- {prefix:?}"),
            Some(policy) if current.contains_key(&prefix) => format!("~ {prefix:?} {policy}"),
            Some(policy) => format!("+ {prefix:?} {policy}"),
        }
    });
    Ok(lines.collect())
}

/// The one check of the leader that depends on the cluster.
async fn check_table_version(
    client: &Client,
    current: &PolicySet,
    wanted: &PolicySet,
) -> Result<(), Failure> {
    let Err(error) = single_changes(current, wanted) else {
        return Ok(());
    };
    let status: ClusterStatusBody = client.read("/v1/cluster").await?;
    match status.table_version >= Some(Feature::PolicySets.since()) {
        true => Ok(()),
        false => Err(Failure::usage(error)),
    }
}

fn policy_path(prefix: &str) -> String {
    format!("/v1/policies/{}", encode_path_segment(prefix))
}
