//! `sidelock fleet move`, `rebalance` and `remove`: moves slots one after the other, and reports what each move cost.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use serde_json::json;

use super::clusters::{Clusters, restored_hint};
use super::options::MoveOptions;
use super::plan::{Move, parse_slot, rebalance as plan_moves, split_claims};
use super::progress::MoveProgress;
use super::rules;
use crate::cli::answers;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::platform::clock::{BootClock, Clock};
use crate::table::version::Feature;
use crate::views::fleet::body::JointClaimBody;
use crate::views::fleet::moves::{GiveAwayResult, SlotHolderBody};
use crate::views::fleet::owners::{Owner, refuses_slot};

/// How many claims are named that kept a slot from moving.
const HOLDERS_SHOWN_MAX: usize = 3;

/// Moves one slot, and pins it.
pub async fn move_slot(
    core: &CoreEndpoint,
    slot: &str,
    to: &str,
    options: &MoveOptions,
) -> CommandResult {
    let slot = parse_slot(slot).map_err(Failure::usage)?;
    let mut clusters = Clusters::load_to_move(core).await?;
    clusters.get(to)?;
    let mut owner = owner_of(&clusters, slot)?;
    if !owner.is_open {
        finish_move(&clusters, slot, &owner, options).await?;
        clusters = Clusters::load(core).await?;
        owner = owner_of(&clusters, slot)?;
    }
    let present = clusters.get(&owner.cluster)?;
    if owner.cluster == to && owner.is_open {
        let pin = json!({
            "cluster": to,
            "cluster_id": present.body.cluster_id,
            "epoch": owner.epoch,
            "last_token": 0,
            "revision": 0,
            "pinned": true,
        });
        let path = format!("/v1/fleet/slots/{slot}/open");
        present.client.post(&path, &pin).await?;
        return print::line(&format!("slot {slot} is at {to}, and will stay there"));
    }
    let planned = [Move {
        slot,
        from: owner.cluster,
        to: to.to_owned(),
    }];
    run_moves(&clusters, &clusters.owners(), &planned, options, true).await
}

/// Evens out the number of slots.
pub async fn rebalance(
    core: &CoreEndpoint,
    dry_run: bool,
    all: bool,
    options: &MoveOptions,
) -> CommandResult {
    let clusters = load_after_interrupted_moves(core, options, dry_run).await?;
    let owners = clusters.owners();
    let bodies = || clusters.reached.values().map(|cluster| &cluster.body);
    let mut fixed: BTreeSet<u16> = match all {
        true => BTreeSet::new(),
        false => bodies().flat_map(|it| it.slots_pinned.clone()).collect(),
    };
    if !options.split_claims {
        let joint = bodies().flat_map(|body| &body.joint_claims);
        fixed.extend(joint.flat_map(|joint| joint.slots));
    }
    let active = clusters.reached.iter();
    let active = active.filter(|(_, cluster)| !cluster.body.removed);
    let targets = active.map(|(name, _)| name.clone()).collect();
    let planned = plan_moves(&owners, &targets, &fixed);
    if dry_run {
        if !options.allow_other_rules {
            rules::check_moves(&clusters, &planned).await?;
        }
        warn_of_forgotten_values(&clusters, &planned);
        for it in &planned {
            print::line(&format!("slot {} from {} to {}", it.slot, it.from, it.to))?;
        }
    }
    if dry_run || planned.is_empty() {
        return print::line(&format!("{} slots to move", planned.len()));
    }
    run_moves(&clusters, &owners, &planned, options, false).await
}

/// Moves all slots away from a cluster, and removes it.
pub async fn remove(core: &CoreEndpoint, name: &str, options: &MoveOptions) -> CommandResult {
    let clusters = load_after_interrupted_moves(core, options, false).await?;
    let removed = clusters.get(name)?;
    if clusters.reached.len() == 1 {
        return Err(Failure::usage(
            "the last cluster of a fleet cannot be removed",
        ));
    }
    let owners = clusters.owners();
    let others = clusters.reached.iter();
    let others = others.filter(|(other, it)| *other != name && !it.body.removed);
    let targets = others.map(|(other, _)| other.clone()).collect();
    let planned = plan_moves(&owners, &targets, &BTreeSet::new());
    let planned: Vec<Move> = planned.into_iter().filter(|it| it.from == name).collect();
    if !planned.is_empty() {
        run_moves(&clusters, &owners, &planned, options, false).await?;
    }
    removed.client.post("/v1/fleet/retire", &json!({})).await?;
    let clusters = Clusters::load(core).await?;
    let (version, mut list) = clusters.newest_list();
    list.remove(name);
    let owners = clusters.owners();
    let mut others = clusters;
    others.reached.remove(name);
    others.publish(version + 1, &list, &owners).await?;
    print::line(&format!(
        "removed {name} for good: stop its nodes when all sidecars use others in --core"
    ))
}

/// Asks all clusters for their slots. Finishes moves that were interrupted, so that each slot is served.
async fn load_after_interrupted_moves(
    core: &CoreEndpoint,
    options: &MoveOptions,
    dry_run: bool,
) -> Result<Clusters, Failure> {
    let clusters = Clusters::load_to_move(core).await?;
    clusters.require_all()?;
    let owners = clusters.owners();
    let interrupted = owners.iter().filter(|(_, owner)| !owner.is_open);
    let interrupted: Vec<(&u16, &Owner)> = interrupted.collect();
    if interrupted.is_empty() || dry_run {
        return Ok(clusters);
    }
    print::note("finishing moves that were interrupted");
    for (slot, owner) in interrupted {
        finish_move(&clusters, *slot, owner, options).await?;
    }
    Clusters::load(core).await
}

fn owner_of(clusters: &Clusters, slot: u16) -> Result<Owner, Failure> {
    let owner = clusters.owners().remove(&slot);
    owner.ok_or_else(|| Failure::new(exit::FAILED, format_args!("no cluster knows slot {slot}")))
}

/// Finishes the move of a slot that no cluster serves.
async fn finish_move(
    clusters: &Clusters,
    slot: u16,
    owner: &Owner,
    options: &MoveOptions,
) -> Result<(), Failure> {
    if clusters.is_member(&owner.cluster) {
        // Only a cluster that answers can say that it does not serve the slot.
        clusters.get(&owner.cluster)?;
    }
    let mut reached = clusters.reached.iter();
    let source = reached.find(|(_, it)| owner.has_slot_from(&it.body, slot));
    let Some((source, _)) = source else {
        return Err(Failure::new(exit::FAILED, restored_hint(&owner.cluster)));
    };
    let interrupted = Move {
        slot,
        from: source.clone(),
        to: owner.cluster.clone(),
    };
    warn_of_forgotten_values(clusters, std::slice::from_ref(&interrupted));
    let mut progress = MoveProgress::new(1);
    if let Some(owner) = run_move(clusters, &interrupted, options, false, &mut progress).await? {
        announce(clusters, &BTreeMap::from([(slot, owner)])).await;
    }
    Ok(())
}

async fn run_moves(
    clusters: &Clusters,
    owners: &BTreeMap<u16, Owner>,
    planned: &[Move],
    options: &MoveOptions,
    is_pinned: bool,
) -> CommandResult {
    let joint = clusters.reached.values();
    let joint = joint.flat_map(|cluster| &cluster.body.joint_claims);
    let split = split_claims(planned, owners, joint);
    if !split.is_empty() && !options.split_claims {
        return Err(split_failure(&split));
    }
    if !options.allow_other_rules {
        rules::check_moves(clusters, planned).await?;
    }
    warn_of_forgotten_values(clusters, planned);
    let mut progress = MoveProgress::new(planned.len());
    let (mut opened, mut failure) = (BTreeMap::new(), None);
    for it in planned {
        match run_move(clusters, it, options, is_pinned, &mut progress).await {
            Ok(owner) => opened.extend(owner.map(|owner| (it.slot, owner))),
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    let result = progress.finish(failure);
    announce(clusters, &opened).await;
    result
}

fn warn_of_forgotten_values(clusters: &Clusters, planned: &[Move]) {
    for (name, cluster) in &clusters.reached {
        let is_involved = planned.iter().any(|it| it.from == *name || it.to == *name);
        if is_involved && !cluster.body.has(Feature::MovedValues) {
            print::note(&format!(
                "warning: cluster {name} forgets the last values of Redis clients in a move, so a former holder with a constant \
                 value can get the next token: upgrade it, and run `sidelock cluster finalize`"
            ));
        }
    }
}

/// Tells all clusters, and so their sidecars, where slots have opened. Otherwise they would ask the old cluster first, and
/// depend on it. The moves are complete without this.
async fn announce(clusters: &Clusters, opened: &BTreeMap<u16, Owner>) {
    let (version, list) = clusters.newest_list();
    let list = (version, &list);
    let members = clusters.reached.iter().filter(|(_, it)| !it.body.removed);
    let updates = members.map(|(name, it)| async move {
        if let Err(failure) = it.client.put_fleet(name, list, opened, false).await {
            print::note(&format!(
                "cluster {name} was not told of the moves: {}",
                failure.message
            ));
        }
    });
    join_all(updates).await;
}

/// The three steps of a move. Each can be repeated. Returns the new owner, unless the slot was busy.
async fn run_move(
    clusters: &Clusters,
    planned: &Move,
    options: &MoveOptions,
    is_pinned: bool,
    progress: &mut MoveProgress,
) -> Result<Option<Owner>, Failure> {
    let Move { slot, from, to } = planned;
    let max_closed_ms = u64::try_from(options.max_closed.as_millis()).unwrap_or(u64::MAX);
    let started = BootClock.now();
    let request = json!({ "to": to, "max_closed_ms": max_closed_ms });
    let path = format!("/v1/fleet/slots/{slot}/give-away");
    let answer = clusters.get(from)?.client.post(&path, &request).await?;
    let handover = match answers::parse(&answer)? {
        GiveAwayResult::GivenAway(handover) => handover,
        GiveAwayResult::InUse { holders } => {
            let closed = BootClock.now().since(started);
            progress.record_busy(planned, closed, &describe_holders(&holders))?;
            return Ok(None);
        }
    };
    let epoch = handover.epoch;
    // If the other cluster will never open the slot, it comes back.
    let next = clusters.reached.get(to);
    let is_refused = next.is_some_and(|next| refuses_slot(&next.body, *slot, epoch));
    let is_returned = is_refused || !clusters.is_member(to);
    let destination = if is_returned { from } else { to };
    let epoch = epoch + u64::from(is_returned);
    let next = clusters.get(destination)?;
    let mut open = json!({
        "cluster": destination,
        "cluster_id": next.body.cluster_id,
        "epoch": epoch,
        "last_token": handover.last_token,
        "revision": handover.revision,
        "pinned": is_pinned,
    });
    // Nodes of earlier releases refuse the field.
    if next.body.has(Feature::MovedValues) {
        open["last_values"] = json!(handover.last_values);
    }
    let path = format!("/v1/fleet/slots/{slot}/open");
    next.client.post(&path, &open).await?;
    let closed = BootClock.now().since(started);
    let done = Move {
        to: destination.clone(),
        ..planned.clone()
    };
    progress.record_moved(&done, closed, handover.refused_claims)?;
    Ok(Some(Owner {
        cluster: done.to,
        epoch,
        is_open: true,
    }))
}

fn describe_holders(holders: &[SlotHolderBody]) -> String {
    let shown = holders.iter().take(HOLDERS_SHOWN_MAX);
    let shown = shown.map(|holder| format!("{} holds {}", holder.identity, holder.lock));
    let shown: Vec<String> = shown.collect();
    match shown.is_empty() {
        true => "a lock-delay is in force".to_owned(),
        false => print::sanitize(&shown.join(", ")),
    }
}

fn split_failure(split: &[&JointClaimBody]) -> Failure {
    let shown = split.iter().take(HOLDERS_SHOWN_MAX).map(|joint| {
        let [first, second] = &joint.locks;
        format!("{first:?} with {second:?}")
    });
    let shown: Vec<String> = shown.collect();
    Failure::new(
        exit::FAILED,
        format_args!(
            "claims combine locks that would be in different clusters ({}): give them a common {{tag}}, or pass --split-claims",
            shown.join(", ")
        ),
    )
}
