//! What `sidelock fleet` does, step by step. Each operator can be interrupted between two steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use sidelock::table::fleet::command::FleetCluster;
use sidelock::table::fleet::command::{
    FleetCommand, FleetError, FleetReply, FleetUpdate, OpenSlot, SlotOwner,
};
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::id::Revision;
use sidelock::views::fleet::body::FleetBody;
use sidelock::views::fleet::owners::{Owner, owners, refuses_slot, restored_slots};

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

fn owners_of(bodies: &Bodies) -> BTreeMap<u16, Owner> {
    owners(&bodies.iter().map(|(name, it)| (name.clone(), it)).collect())
}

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
        let bodies = self.load(None).await?;
        let first = |slot| SlotOwner {
            slot,
            cluster: cluster_name(0).into(),
            epoch: 0,
        };
        for cluster in (0..self.clusters).rev() {
            let update = FleetUpdate {
                joins: cluster > 0,
                slots: HashSlot::all().map(first).collect(),
                ..update(cluster, 1, &bodies)
            };
            let (reply, _) = self
                .network
                .ask(cluster, &FleetCommand::Update(update))
                .await?;
            reply.expect("an unused cluster can join");
        }
        Some(())
    }

    /// Moves a slot. If an earlier move of it was interrupted, finishes that one.
    pub async fn move_slot(self, slot: HashSlot, to: usize, max_closed_ms: u32) -> Option<()> {
        let bodies = self.load(None).await?;
        let owner = owners_of(&bodies).get(&slot.number())?.clone();
        let (from, to) = match owner.is_open {
            true => (owner.cluster.clone(), cluster_name(to)),
            false => {
                let mut others = bodies.iter();
                let from = others.find(|(_, it)| owner.has_slot_from(it, slot.number()))?;
                (from.0.clone(), owner.cluster.clone())
            }
        };
        if from == to {
            return None;
        }
        let from = cluster_number(&from)?;
        let close = FleetCommand::Close {
            slot,
            to: to.into(),
            max_closed_ms,
        };
        let (closed, _) = self.network.ask(from, &close).await?;
        closed.ok()?;
        let handover = loop {
            let give_away = FleetCommand::GiveAway { slot };
            match self.network.ask(from, &give_away).await?.0 {
                Ok(FleetReply::GivenAway(handover)) => break handover,
                Err(FleetError::InUse(_)) => self.network.pause(SLOT_POLL_INTERVAL_US).await,
                Ok(FleetReply::Done) | Err(_) => return None,
            }
        };
        let mut owner = handover.owner;
        if refuses_slot(&bodies[&*owner.cluster], slot.number(), owner.epoch) {
            owner = SlotOwner {
                cluster: cluster_name(from).into(),
                epoch: owner.epoch + 1,
                ..owner
            };
        }
        let open = OpenSlot {
            cluster_id: bodies[&*owner.cluster].cluster_id.as_str().into(),
            owner,
            last_token: handover.last_token,
            revision: handover.revision,
            is_pinned: false,
            last_values: handover.last_values,
        };
        self.open(open).await
    }

    async fn open(&self, open: OpenSlot) -> Option<()> {
        let next = cluster_number(&open.owner.cluster)?;
        let (opened, _) = self.network.ask(next, &FleetCommand::Open(open)).await?;
        opened.ok().map(|_| ())
    }

    /// Opens the slots of a restored cluster that no other cluster has.
    pub async fn bring_back(self, restored: usize) -> Option<()> {
        let name = cluster_name(restored);
        let others = self.load(Some(restored)).await?;
        let (_, body) = self.network.ask(restored, &no_change()).await?;
        let known = owners_of(&others);
        let mut next = restored_slots(&body, &known);
        // Nobody uses the other slots.
        let used = LOCKS.map(|lock| HashSlot::of(lock).number());
        next.retain(|slot, _| used.contains(slot));
        let mut fenced = known;
        fenced.extend(next.clone());
        let version = 1 + others.values().map(|it| it.version).max()?;
        let mut all = others;
        all.insert(name.clone(), body.clone());
        self.publish(Some(restored), version, &all, &fenced).await?;
        let others = self.load(Some(restored)).await?;
        let known = owners_of(&others);
        let learn = FleetUpdate {
            slots: slot_owners(&known),
            ..update(restored, version, &all)
        };
        let learn = FleetCommand::Update(learn);
        self.network.ask(restored, &learn).await?.0.ok()?;
        let tokens = others.values().chain([&body]).map(|it| it.last_token);
        let last_token = tokens.max()? + NUMBERS_SKIPPED;
        for owner in slot_owners(&next) {
            if known[&owner.slot.number()].cluster == name {
                let open = OpenSlot {
                    owner,
                    cluster_id: body.cluster_id.as_str().into(),
                    last_token,
                    revision: Revision(body.revision),
                    is_pinned: false,
                    last_values: Vec::new(),
                };
                self.open(open).await?;
            }
        }
        self.publish(Some(restored), version, &all, &known).await
    }

    async fn publish(
        &self,
        except: Option<usize>,
        version: u64,
        bodies: &Bodies,
        owners: &BTreeMap<u16, Owner>,
    ) -> Option<()> {
        for cluster in (0..self.clusters).filter(|cluster| Some(*cluster) != except) {
            let update = FleetUpdate {
                slots: slot_owners(owners),
                ..update(cluster, version, bodies)
            };
            let update = FleetCommand::Update(update);
            self.network.ask(cluster, &update).await?.0.ok()?;
        }
        Some(())
    }
}

fn slot_owners(owners: &BTreeMap<u16, Owner>) -> Vec<SlotOwner> {
    let owners = owners.iter().filter_map(|(slot, owner)| {
        Some(SlotOwner {
            slot: HashSlot::new(*slot)?,
            cluster: owner.cluster.as_str().into(),
            epoch: owner.epoch,
        })
    });
    owners.collect()
}

fn update(cluster: usize, version: u64, bodies: &Bodies) -> FleetUpdate {
    let clusters = bodies.iter().map(|(name, body)| {
        let cluster = FleetCluster {
            id: body.cluster_id.as_str().into(),
            ..FleetCluster::default()
        };
        (Arc::from(name.as_str()), cluster)
    });
    FleetUpdate {
        name: cluster_name(cluster).into(),
        joins: false,
        version,
        clusters: clusters.collect(),
        slots: Vec::new(),
    }
}
