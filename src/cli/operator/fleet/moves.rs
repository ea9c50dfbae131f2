//! `sidelock fleet move`, `rebalance` and `remove`: moves slots one after the other, and reports what each move cost.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{FutureExt, join_all};

use super::clusters::Clusters;
use super::options::MoveOptions;
use super::progress::MoveProgress;
use super::rules;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::cli::run::{Signals, wait_for_termination};
use crate::fleet::membership::{self, Standing};
use crate::fleet::owners::Owner;
use crate::fleet::plan::{parse_slot, rebalance as plan_moves, split_claims};
use crate::fleet::slot_move::{Move, MoveOutcome, Pinning, SlotAction, SlotMove};
use crate::platform::clock::{BootClock, Clock};
use crate::table::duration::millis_u32;
use crate::table::version::Feature;
use crate::views::fleet::body::JointClaimBody;
use crate::views::fleet::moves::SlotHolderBody;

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
    loop {
        let action = SlotAction::next(&clusters.survey(), slot, to);
        match action.map_err(|error| clusters.move_failure(error))? {
            SlotAction::Resume(interrupted) => {
                finish_move(&clusters, &interrupted, options).await?;
                clusters = Clusters::load(core).await?;
            }
            SlotAction::Start(planned) => {
                return run_moves(&clusters, &[planned], options, Pinning::Pinned).await;
            }
            SlotAction::Pin(pin) => {
                clusters.send(&[pin]).await?;
                return print::line(&format!("slot {slot} is at {to}, and will stay there"));
            }
        }
    }
}

/// Evens out the number of slots.
pub async fn rebalance(
    core: &CoreEndpoint,
    dry_run: bool,
    all: bool,
    options: &MoveOptions,
) -> CommandResult {
    let clusters = load_after_interrupted_moves(core, options, dry_run).await?;
    let owners = clusters.survey().owners();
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
    run_moves(&clusters, &planned, options, Pinning::Unpinned).await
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
    let owners = clusters.survey().owners();
    let others = clusters.reached.iter();
    let others = others.filter(|(other, it)| *other != name && !it.body.removed);
    let targets = others.map(|(other, _)| other.clone()).collect();
    let planned = plan_moves(&owners, &targets, &BTreeSet::new());
    let planned: Vec<Move> = planned.into_iter().filter(|it| it.from == name).collect();
    if !planned.is_empty() {
        run_moves(&clusters, &planned, options, Pinning::Unpinned).await?;
    }
    removed.client.retire().await?;
    let clusters = Clusters::load(core).await?;
    let changes = membership::remove(&clusters.survey(), name);
    clusters.send(&changes).await?;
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
    let owners = clusters.survey().owners();
    let interrupted = owners.iter().filter(|(_, owner)| !owner.is_open);
    let interrupted: Vec<(&u16, &Owner)> = interrupted.collect();
    if interrupted.is_empty() || dry_run {
        return Ok(clusters);
    }
    print::note("finishing moves that were interrupted");
    for (slot, owner) in interrupted {
        let planned = Move::interrupted(&clusters.survey(), *slot, owner);
        let planned = planned.map_err(|error| clusters.move_failure(error))?;
        finish_move(&clusters, &planned, options).await?;
    }
    Clusters::load(core).await
}

/// Finishes the move of a slot that no cluster serves.
async fn finish_move(
    clusters: &Clusters,
    planned: &Move,
    options: &MoveOptions,
) -> Result<(), Failure> {
    warn_of_forgotten_values(clusters, std::slice::from_ref(planned));
    let mut progress = MoveProgress::new(1);
    let mut mover = Mover::new(clusters, options)?;
    let opened = mover
        .run_move(planned, Pinning::Unpinned, &mut progress)
        .await?;
    if let Some(owner) = opened {
        announce(clusters, &BTreeMap::from([(planned.slot, owner)])).await;
    }
    Ok(())
}

async fn run_moves(
    clusters: &Clusters,
    planned: &[Move],
    options: &MoveOptions,
    pinning: Pinning,
) -> CommandResult {
    let joint = clusters.reached.values();
    let joint = joint.flat_map(|cluster| &cluster.body.joint_claims);
    let split = split_claims(planned, &clusters.survey().owners(), joint);
    if !split.is_empty() && !options.split_claims {
        return Err(split_failure(&split));
    }
    if !options.allow_other_rules {
        rules::check_moves(clusters, planned).await?;
    }
    warn_of_forgotten_values(clusters, planned);
    let mut progress = MoveProgress::new(planned.len());
    let (mut opened, mut failure) = (BTreeMap::new(), None);
    let mut mover = Mover::new(clusters, options)?;
    for it in planned {
        match mover.run_move(it, pinning, &mut progress).await {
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
    let list = &clusters.survey().newest_list();
    let members = clusters.reached.iter().filter(|(_, it)| !it.body.removed);
    let updates = members.map(|(name, _)| async move {
        let changes = membership::updates(name, Standing::Member, list, opened);
        if let Err(failure) = clusters.send(&changes).await {
            print::note(&format!(
                "cluster {name} was not told of the moves: {}",
                failure.message
            ));
        }
    });
    join_all(updates).await;
}

/// Between the two requests of a move, no cluster serves the slot. So a signal ends the command only before the first one.
struct Mover<'a> {
    clusters: &'a Clusters,
    options: &'a MoveOptions,
    signals: Signals,
}

impl<'a> Mover<'a> {
    fn new(clusters: &'a Clusters, options: &'a MoveOptions) -> Result<Self, Failure> {
        // As on a terminal, so that Ctrl-Z keeps its effect.
        let signals = Signals::new(true)?;
        Ok(Self {
            clusters,
            options,
            signals,
        })
    }

    /// Moves a slot, and reports the outcome. Returns the new owner, unless the slot was busy.
    async fn run_move(
        &mut self,
        planned: &Move,
        pinning: Pinning,
        progress: &mut MoveProgress,
    ) -> Result<Option<Owner>, Failure> {
        let max_closed_ms = millis_u32(self.options.max_closed);
        let state = SlotMove::new(planned.clone(), max_closed_ms, pinning);
        let started = BootClock.now();
        let outcome = self.drive(state).await?;
        let closed = BootClock.now().since(started);
        match outcome {
            MoveOutcome::Moved {
                owner,
                refused_claims,
            } => {
                let done = Move {
                    to: owner.cluster.clone(),
                    ..planned.clone()
                };
                progress.record_moved(&done, closed, refused_claims)?;
                Ok(Some(owner))
            }
            MoveOutcome::Busy { holders } => {
                progress.record_busy(planned, closed, &describe_holders(&holders))?;
                Ok(None)
            }
        }
    }

    /// Sends the requests of a move until it is done.
    async fn drive(&mut self, mut state: SlotMove) -> Result<MoveOutcome, Failure> {
        let clusters = self.clusters;
        loop {
            state = match state {
                SlotMove::GiveAway(step) => {
                    self.check_signals()?;
                    let client = &clusters.get(step.cluster())?.client;
                    let response = client.give_away(step.slot(), &step.request()).await?;
                    let next = step.on_response(&clusters.survey(), response);
                    next.map_err(|error| clusters.move_failure(error))?
                }
                SlotMove::Open(step) => {
                    clusters.send(&[step.request()]).await?;
                    step.on_opened()
                }
                SlotMove::Done(outcome) => return Ok(outcome),
            };
        }
    }

    /// A slot that is closed but not given away opens again by itself.
    fn check_signals(&mut self) -> Result<(), Failure> {
        match wait_for_termination(&mut self.signals).now_or_never() {
            Some(_) => Err(Failure::new(
                exit::FAILED,
                "interrupted: repeat the command to move the remaining slots",
            )),
            None => Ok(()),
        }
    }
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
