//! Drives the state machines of `sidelock fleet` over the simulated network. Each operator can be interrupted between two steps.

use std::collections::{BTreeMap, BTreeSet};

use sidelock::fleet::membership::{Rejoin, Standing, updates};
use sidelock::fleet::owners::Owner;
use sidelock::fleet::slot_move::{GiveAwayStep, MoveOutcome, Pinning, SlotAction, SlotMove};
use sidelock::fleet::survey::{ClusterList, FleetSurvey};
use sidelock::table::fleet::command::{FleetCommand, FleetError, FleetReply};
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::id::Revision;
use sidelock::views::fleet::body::{ClusterBody, FleetBody, SlotRange};
use sidelock::views::fleet::moves::{GiveAwayResult, HandoverBody};
use sidelock::views::fleet::requests::FleetChange;

use super::operator_network::OperatorNetwork;
use crate::random_claims::LOCKS;

/// How often an operator looks whether a closed slot is still in use.
const SLOT_POLL_INTERVAL_US: u64 = 50_000;
/// A lost cluster has granted fewer tokens since its backup.
const NUMBERS_SKIPPED: u64 = 1 << 30;

pub fn cluster_name(cluster: usize) -> String {
    format!("cluster-{cluster}")
}

pub fn cluster_number(name: &str) -> Option<usize> {
    name.strip_prefix("cluster-")?.parse().ok()
}

/// A command without an effect. Its answer has the newest state of the cluster.
fn no_change() -> FleetCommand {
    FleetCommand::Reopen {
        slot: HashSlot::of(""),
        since: Revision(0),
    }
}

pub struct Operator {
    pub network: OperatorNetwork,
    pub clusters: usize,
}

type Bodies = BTreeMap<String, FleetBody>;

impl Operator {
    async fn load(&self, except: Option<usize>) -> Option<Bodies> {
        let mut bodies = Bodies::new();
        for cluster in (0..self.clusters).filter(|cluster| Some(*cluster) != except) {
            let (_, body) = self.network.ask(cluster, &no_change()).await?;
            bodies.insert(cluster_name(cluster), body);
        }
        Some(bodies)
    }

    /// All clusters join one fleet. The first one serves all slots.
    pub async fn form_fleet(self) -> Option<()> {
        let list = cluster_list(1, &self.load(None).await?);
        let first = Owner {
            cluster: cluster_name(0),
            epoch: 0,
            is_open: true,
        };
        let owners = HashSlot::all().map(|slot| (slot.number(), first.clone()));
        let owners = owners.collect();
        for cluster in (0..self.clusters).rev() {
            let standing = match cluster {
                0 => Standing::Member,
                _ => Standing::Newcomer,
            };
            for update in updates(&cluster_name(cluster), standing, &list, &owners) {
                self.send(update)
                    .await?
                    .expect("an unused cluster can join");
            }
        }
        Some(())
    }

    /// Moves a slot. If an earlier move of it was interrupted, finishes that one.
    pub async fn move_slot(self, slot: HashSlot, to: usize, max_closed_ms: u32) -> Option<()> {
        let bodies = self.load(None).await?;
        let fleet = FleetSurvey::new(&bodies);
        let planned = match SlotAction::next(&fleet, slot.number(), &cluster_name(to)).ok()? {
            SlotAction::Resume(planned) | SlotAction::Start(planned) => planned,
            SlotAction::Pin(_) => return None,
        };
        let mut state = SlotMove::new(planned, max_closed_ms, Pinning::Unpinned);
        loop {
            state = match state {
                SlotMove::GiveAway(step) => {
                    let response = self.give_away(&step).await?;
                    step.on_response(&fleet, response).ok()?
                }
                SlotMove::Open(step) => {
                    self.send(step.request()).await?.ok()?;
                    step.on_opened()
                }
                SlotMove::Done(MoveOutcome::Moved { .. }) => return Some(()),
                SlotMove::Done(MoveOutcome::Busy { .. }) => return None,
            };
        }
    }

    /// The commands that a node proposes for the route `give-away`.
    async fn give_away(&self, step: &GiveAwayStep) -> Option<GiveAwayResult> {
        let (from, slot) = (cluster_number(step.cluster())?, HashSlot::new(step.slot())?);
        let close = step.request().into_close(slot);
        self.network.ask(from, &close).await?.0.ok()?;
        loop {
            let give_away = FleetCommand::GiveAway { slot };
            match self.network.ask(from, &give_away).await?.0 {
                Ok(FleetReply::GivenAway(handover)) => {
                    let to = step.request().to;
                    if handover.check_destination(&to).is_err() {
                        self.network.refused_handovers.update(|it| it + 1);
                        return None;
                    }
                    // Like the command line of 0.4.0, the operator relies on the node, and ignores the name in the handover.
                    return Some(GiveAwayResult::GivenAway(HandoverBody {
                        cluster: to,
                        ..(&handover).into()
                    }));
                }
                Err(FleetError::InUse(_)) => self.network.pause(SLOT_POLL_INTERVAL_US).await,
                Err(FleetError::NotClosed(_)) => {
                    return Some(GiveAwayResult::InUse {
                        holders: Vec::new(),
                    });
                }
                Ok(FleetReply::Done) | Err(_) => return None,
            }
        }
    }

    /// Opens the slots of a restored cluster that no other cluster has.
    pub async fn bring_back(self, restored: usize) -> Option<()> {
        let name = cluster_name(restored);
        let others = self.load(Some(restored)).await?;
        let (_, mut body) = self.network.ask(restored, &no_change()).await?;
        body.slots = used_slots(&body);
        let mut all = others.clone();
        all.insert(name.clone(), body.clone());
        let others = FleetSurvey::new(&others);
        let list = cluster_list(others.newest_list().version + 1, &all);
        let (fence, rejoin) = Rejoin::fence(&others, &name, &body, &list);
        self.send_all(fence).await?;
        let others = self.load(Some(restored)).await?;
        // Simulated restores have no wall clock, on which the real floor relies.
        let tokens = others.values().chain([&body]).map(|it| it.last_token);
        let last_token = tokens.max()? + NUMBERS_SKIPPED;
        let changes = rejoin.reopen(&FleetSurvey::new(&others), last_token);
        self.send_all(changes).await
    }

    async fn send(&self, change: FleetChange) -> Option<Result<FleetReply, FleetError>> {
        let cluster = cluster_number(change.cluster())?;
        let command = change.into_command().expect("the request is valid");
        Some(self.network.ask(cluster, &command).await?.0)
    }

    async fn send_all(&self, changes: Vec<FleetChange>) -> Option<()> {
        for change in changes {
            self.send(change).await?.ok()?;
        }
        Some(())
    }
}

/// Only the slots that apps use. Opening all the others would take most of a run.
fn used_slots(body: &FleetBody) -> Vec<SlotRange> {
    let used = BTreeSet::from(LOCKS.map(|lock| HashSlot::of(lock).number()));
    SlotRange::join(used.into_iter().filter_map(|slot| {
        let range = body.range_of(slot)?;
        Some((slot, range.cluster.as_str(), range.epoch))
    }))
}

fn cluster_list(version: u64, bodies: &Bodies) -> ClusterList {
    let clusters = bodies.iter().map(|(name, body)| {
        let cluster = ClusterBody {
            id: body.cluster_id.clone(),
            region: String::new(),
            grpc: Vec::new(),
            http: Vec::new(),
        };
        (name.clone(), cluster)
    });
    ClusterList {
        version,
        clusters: clusters.collect(),
    }
}
