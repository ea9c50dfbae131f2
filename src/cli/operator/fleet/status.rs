//! `sidelock fleet status`.

use std::collections::BTreeMap;

use serde_json::json;

use super::clusters::{Cluster, Clusters, ONLY_CLUSTER, restored_hint};
use super::rules::{self, RuleDifference};
use crate::cli::exit::{self, CommandResult};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::fleet::owners::{Owner, owners};
use crate::views::fleet::body::FleetBody;

/// How many examples are printed of each kind.
const EXAMPLES_MAX: usize = 5;

pub async fn run(core: &CoreEndpoint, as_json: bool) -> CommandResult {
    let mut clusters = Clusters::load(core).await?;
    let differences = compare_rules(&mut clusters).await;
    let bodies = clusters.reached.iter();
    let bodies: BTreeMap<String, &FleetBody> =
        bodies.map(|(name, it)| (name.clone(), &it.body)).collect();
    if as_json {
        let silent: BTreeMap<&String, &String> = clusters
            .silent
            .iter()
            .map(|(name, failure)| (name, &failure.message))
            .collect();
        let status = json!({ "clusters": bodies, "silent": silent, "differences": differences });
        print::json(&status)?;
        return clusters.require_all().map(|()| exit::OK);
    }
    let reached = clusters.reached.iter();
    let survey = clusters.survey();
    let restored = survey.restored();
    let reached =
        reached.map(|(name, it)| cluster_row(name, it, restored.contains(&name.as_str())));
    let silent = clusters.silent.keys().map(|name| {
        let mut row = vec![String::new(); 6];
        row[0].clone_from(name);
        row[5] = "does not answer".to_owned();
        row
    });
    let headings = [
        "CLUSTER",
        "REGION",
        "SLOTS",
        "LOCKS IN USE",
        "CLAIMS/S",
        "STATE",
    ];
    print::table(&headings, reached.chain(silent).collect(), "no clusters")?;
    if let Some(name) = restored.first() {
        print::note(&restored_hint(name));
    } else if clusters.silent.is_empty() && !bodies.contains_key(ONLY_CLUSTER) {
        let unserved = owners(&bodies).into_values();
        print_unserved_slots(&bodies, unserved.filter(|owner| !owner.is_open).collect());
    }
    note_ignored_names(bodies.values().copied());
    print_differences(&differences);
    print_joint_claims(bodies.values().copied());
    clusters.require_all().map(|()| exit::OK)
}

fn note_ignored_names<'a>(bodies: impl Iterator<Item = &'a FleetBody>) {
    for body in bodies {
        if let (Some(name), Some(configured)) = (&body.name, &body.configured_name)
            && name != configured
        {
            print::note(&format!(
                "warning: cluster {name} runs with --fleet-name {configured}, but keeps the name with which it has joined"
            ));
        }
    }
}

/// A cluster whose rules cannot be read counts as silent.
async fn compare_rules(clusters: &mut Clusters) -> Vec<RuleDifference> {
    let mut known = Vec::new();
    for (name, result) in rules::load_all(clusters).await {
        match result {
            Ok(rules) => known.push((name, rules)),
            Err(failure) => {
                clusters.reached.remove(&name);
                clusters.silent.insert(name, failure);
            }
        }
    }
    rules::differences(&known)
}

fn print_differences(differences: &[RuleDifference]) {
    if !differences.is_empty() {
        print::note(&format!(
            "the rules of the clusters differ: {}",
            rules::ADVICE
        ));
    }
    for difference in differences.iter().take(EXAMPLES_MAX) {
        print::note(&format!("  {difference}"));
    }
    if differences.len() > EXAMPLES_MAX {
        print::note(&format!("  --json lists all {}", differences.len()));
    }
}

fn cluster_row(name: &str, cluster: &Cluster, is_restored: bool) -> Vec<String> {
    let body = &cluster.body;
    let state = match (body.removed, is_restored) {
        (true, _) => "removed",
        (false, true) => "restored",
        (false, false) => "up",
    };
    vec![
        name.to_owned(),
        body.region.clone(),
        body.slots_open.to_string(),
        body.locks_in_use.to_string(),
        format!("{:.1}", body.claims_per_second),
        state.to_owned(),
    ]
}

/// Slots whose move was interrupted, or that were at a cluster that was restored from a backup.
fn print_unserved_slots(bodies: &BTreeMap<String, &FleetBody>, owners: Vec<Owner>) {
    if owners.is_empty() {
        return;
    }
    let count = owners.len();
    let is_restored = |owner: &&Owner| {
        let body = bodies.get(&owner.cluster);
        body.is_some_and(|body| body.restored && !body.slots_unserved.is_empty())
    };
    match owners.iter().find(is_restored) {
        Some(Owner { cluster, .. }) => print::note(&restored_hint(cluster)),
        None => print::note(&format!(
            "no cluster serves {count} slots, because a move was interrupted: run `sidelock fleet rebalance`"
        )),
    }
}

fn print_joint_claims<'a>(bodies: impl Iterator<Item = &'a FleetBody>) {
    let joint: Vec<_> = bodies.flat_map(|body| &body.joint_claims).collect();
    if joint.is_empty() {
        return;
    }
    print::note(&format!(
        "claims combine locks of {} pairs of slots, which must stay together. A common {{tag}} puts locks into one slot:",
        joint.len()
    ));
    for claim in joint.iter().take(EXAMPLES_MAX) {
        let [first, second] = &claim.locks;
        print::note(&format!(
            "  {first:?} (slot {}) and {second:?} (slot {})",
            claim.slots[0], claim.slots[1]
        ));
    }
}
