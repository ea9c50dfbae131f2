//! A pod's sidecar: the real lock manager, with its clock, its saved state and its streams to all nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sidelock::core::auth::access::Rights;
use sidelock::core::streams::sidecar_stream::ConnectedSidecar;
use sidelock::platform::clock::Instant;
use sidelock::sidecar::cluster_client::cluster_identity::{
    ClusterIdentity, ClusterLineage, NodeOrigin,
};
use sidelock::sidecar::cluster_client::codec;
use sidelock::sidecar::cluster_client::frame::OutgoingFrame;
use sidelock::sidecar::cluster_client::policy_copy::PolicyCopy;
use sidelock::sidecar::ids::{CallerId, StreamRef};
use sidelock::sidecar::lock_manager::state::{CallerResponse, LockManager, LockManagerConfig};
use sidelock::sidecar::policies::Policies;
use sidelock::sidecar::recovery::record::SavedState;
use sidelock::sidecar::recovery::record_codec;
use sidelock::sidecar::service::{ClaimAnswer, ClaimError, ClaimState, Unavailable};
use sidelock::table::fleet::placement::MovedSlot;
use sidelock::table::id::ClaimId;
use sidelock::table::team::Team;
use sidelock::wire::convert::fleet::FleetView;
use sidelock::wire::v1;

use crate::drain::Drain;
use crate::invariants::read_only::ReadOnlyCheck;
use crate::invariants::turn_order::remove_turn_fields;
use crate::node::{ClockDrift, StreamId};
use crate::settings::lock_manager_config;
use crate::transcript;

pub struct Pod {
    pub number: usize,
    pub manager: LockManager,
    pub config: LockManagerConfig,
    pub clock_drift: ClockDrift,
    pub cluster_identity: ClusterIdentity,
    /// Saved state for the next process.
    pub saved: SavedState,
    /// The link to each node.
    pub links: Vec<PodLink>,
    pub paused_until: u64,
    /// Frames that the sidecar has not read yet. `None` means that the node has ended the stream.
    pub inbox: VecDeque<(StreamId, Option<v1::CoreFrame>)>,
    /// What the nodes allow this sidecar.
    pub rights: Rights,
    /// Counts the restarts of the sidecar.
    pub process: u64,
    /// The claims that no app follows.
    pub claims: Vec<ClaimId>,
    /// Responses that no app has read yet, by process and caller.
    pub responses: BTreeMap<(u64, CallerId), CallerResponse>,
    /// News about other clusters of the fleet.
    pub fleet_news: Vec<FleetNews>,
    pub policies: Policies,
    policy_copy: PolicyCopy,
    /// Set while the process stops in order.
    pub drain: Option<Drain>,
    /// Whether the sidecar acts like one before 0.7.0.
    pub is_old: bool,
    read_only_check: ReadOnlyCheck,
}

/// What a sidecar learns about the places of locks.
pub enum FleetNews {
    View(Box<FleetView>),
    Moved(MovedSlot),
}

#[derive(Debug, Clone, Default)]
pub struct PodLink {
    /// The number of the open stream.
    pub stream: Option<u64>,
    /// Whether the node has sent something on it. Only then does the lock manager use the stream.
    pub is_open: bool,
    pub last_stream: u64,
    /// Whether the pod had the chance to send the first frame of the stream.
    pub has_begun: bool,
    pub retry_at: u64,
    /// The Raft id of the node, or 0 until the node has sent it.
    pub raft_id: u64,
    pub blocked_since: Option<u64>,
}

impl Pod {
    pub fn new(
        number: usize,
        nodes: usize,
        clock_drift: ClockDrift,
        seed: [u8; 32],
        now_us: u64,
    ) -> Self {
        let config = lock_manager_config(number, nodes, seed);
        let now = Instant::from_boot(Duration::from_micros(clock_drift.local_us(now_us)));
        Self {
            number,
            manager: LockManager::new(config.clone(), now),
            config,
            clock_drift,
            cluster_identity: ClusterIdentity::default(),
            saved: SavedState::default(),
            links: vec![PodLink::default(); nodes],
            paused_until: 0,
            inbox: VecDeque::new(),
            claims: Vec::new(),
            rights: Rights::default(),
            process: 0,
            responses: BTreeMap::new(),
            fleet_news: Vec::new(),
            policies: Policies::default(),
            policy_copy: PolicyCopy::default(),
            drain: None,
            is_old: false,
            read_only_check: ReadOnlyCheck::default(),
        }
    }

    /// Starts anew with another clock.
    pub fn replace_clock(&mut self, clock_drift: ClockDrift, now_us: u64) {
        let (nodes, seed) = (self.links.len(), self.config.rng_seed);
        *self = Self::new(self.number, nodes, clock_drift, seed, now_us);
    }

    pub fn clock(&self, now_us: u64) -> Instant {
        Instant::from_boot(Duration::from_micros(self.clock_drift.local_us(now_us)))
    }

    /// When the pod's clock shows this time.
    pub fn simulated_us(&self, local: Instant) -> u64 {
        let ClockDrift {
            offset_us,
            drift_ppm,
        } = self.clock_drift;
        let elapsed_us = (local.since_boot().as_micros() as u64).saturating_sub(offset_us);
        elapsed_us * 1_000_000 / (1_000_000 + drift_ppm).unsigned_abs()
    }

    /// The name prefix.
    pub fn team(&self) -> &Arc<str> {
        self.config.name_prefix.own()
    }

    /// What a node learns about the sidecar when it opens a stream.
    pub fn as_caller(&self) -> ConnectedSidecar {
        ConnectedSidecar {
            rights: self.rights.clone(),
            team: Some(Team(self.team().clone())),
            ..ConnectedSidecar::default()
        }
    }

    /// One step of the lock manager for an app.
    pub fn change<T>(
        &mut self,
        now_us: u64,
        change: impl FnOnce(&mut LockManager, Instant) -> T,
    ) -> T {
        let now = self.clock(now_us);
        self.manager.advance(now);
        let result = change(&mut self.manager, now);
        self.check_and_save(now);
        result
    }

    pub fn add_stream(&mut self, node: usize) -> StreamId {
        let link = &mut self.links[node];
        link.last_stream += 1;
        link.stream = Some(link.last_stream);
        link.has_begun = false;
        link.is_open = false;
        link.raft_id = 0;
        StreamId {
            pod: self.number,
            node,
            number: link.last_stream,
        }
    }

    /// Removes the stream to a node, if there is one.
    pub fn remove_stream(&mut self, now_us: u64, node: usize) {
        let now = self.clock(now_us);
        if let Some(number) = self.links[node].stream.take() {
            self.manager.remove_stream(now, StreamRef { node, number });
        }
    }

    /// Reads incoming frames and handles due timeouts. Returns the frames to send.
    pub fn run(&mut self, now_us: u64) -> Vec<(StreamId, v1::SidecarFrame)> {
        let now = self.clock(now_us);
        while let Some((id, frame)) = self.inbox.pop_front() {
            if self.links[id.node].stream != Some(id.number) {
                continue;
            }
            transcript::record(now_us, format_args!("from {id:?}: {frame:?}"));
            let Some(frame) = frame else {
                self.remove_stream(now_us, id.node);
                continue;
            };
            if !self.check_cluster(now, &frame) {
                self.remove_stream(now_us, id.node);
                continue;
            }
            let stream = StreamRef {
                node: id.node,
                number: id.number,
            };
            let link = &mut self.links[id.node];
            link.raft_id = frame.from;
            if !std::mem::replace(&mut link.is_open, true) {
                self.manager.add_stream(now, stream);
            }
            let mut frame = codec::decode(frame).expect("our own frame");
            match self.policy_copy.update(&mut frame) {
                Ok(Some(policies)) => self.policies.replace(policies),
                Ok(None) => {}
                Err(_other_base) => {
                    self.remove_stream(now_us, id.node);
                    continue;
                }
            }
            let view = frame.fleet.take();
            self.fleet_news.extend(view.map(FleetNews::View));
            self.manager.advance(now);
            self.manager.receive_frame(now, stream, frame);
            self.check_and_save(now);
        }
        self.manager.advance(now);
        self.check_and_save(now);
        let mut sent = Vec::new();
        for node in 0..self.links.len() {
            while let Some(number) = self.links[node].stream
                && let stream = (StreamRef { node, number })
                && let Some(mut frame) = self.next_frame(now, stream)
            {
                frame.policy_subscription =
                    frame
                        .open_session
                        .is_some()
                        .then(|| v1::PolicySubscription {
                            shared_prefixes: self.config.name_prefix.shared().to_vec(),
                            digest: self.policy_copy.digest(),
                        });
                self.save_records();
                let mut frame = codec::encode(&frame, self.links[node].raft_id);
                if self.is_old {
                    remove_turn_fields(&mut frame);
                }
                let frame = self.cluster_identity.address(frame);
                let id = StreamId {
                    pod: self.number,
                    node,
                    number,
                };
                transcript::record(now_us, format_args!("to {id:?}: {frame:?}"));
                sent.push((id, frame));
            }
        }
        self.collect_responses();
        sent
    }

    pub fn collect_responses(&mut self) {
        for (caller, response) in self.manager.take_responses() {
            match &response {
                CallerResponse::Claim(Ok(ClaimAnswer::Granted(view))) => assert_eq!(
                    view.state,
                    ClaimState::Granted,
                    "a grant was reported after its deadline"
                ),
                CallerResponse::Claim(Err(ClaimError::Unavailable(Unavailable::Moved {
                    slot,
                    ..
                }))) => self.fleet_news.push(FleetNews::Moved(slot.clone())),
                _ => {}
            }
            self.responses.insert((self.process, caller), response);
        }
    }

    fn next_frame(&mut self, now: Instant, stream: StreamRef) -> Option<OutgoingFrame> {
        if !std::mem::replace(&mut self.links[stream.node].has_begun, true)
            && let Some(frame) = self.manager.first_frame(now, stream)
        {
            return Some(frame);
        }
        let has_frame = self.manager.has_frame(now, stream);
        has_frame.then(|| self.manager.take_frame(now, stream))?
    }

    /// Does the same as the sidecar's driver with the cluster of a node. Returns whether the sidecar can use the node.
    fn check_cluster(&mut self, now: Instant, frame: &v1::CoreFrame) -> bool {
        let lineage = || ClusterLineage::of_frame(frame);
        let identity = &self.cluster_identity;
        match identity.compare(frame, |_| {}) {
            NodeOrigin::Same => {}
            NodeOrigin::First => self.manager.set_lineage(lineage()),
            NodeOrigin::Successor => {
                self.manager.advance(now);
                self.manager.change_cluster(now, lineage());
                self.check_and_save(now);
            }
            NodeOrigin::Other => return false,
        }
        true
    }

    /// Must follow every change of the lock manager.
    pub fn check_and_save(&mut self, now: Instant) {
        let checked = self.read_only_check.check(&self.manager, now);
        checked.unwrap_or_else(|broken| panic!("pod {}: {broken}", self.number));
        self.save_records();
    }

    /// Saves new records. This must happen before frames and responses are sent.
    fn save_records(&mut self) {
        for record in self.manager.take_records() {
            let read = record_codec::decode(record_codec::encode(&record)).expect("our own record");
            self.saved.apply(read);
        }
    }

    /// Starts a new process: with a `seed` it has no saved state, otherwise it resumes the old state. Returns the
    /// number of granted claims.
    pub fn restart(&mut self, now_us: u64, seed: Option<[u8; 32]>) -> usize {
        for node in 0..self.links.len() {
            self.remove_stream(now_us, node);
        }
        self.inbox.clear();
        self.collect_responses();
        self.process += 1;
        (self.policies, self.policy_copy, self.drain) = Default::default();
        self.save_records();
        let now = self.clock(now_us);
        let saved = std::mem::take(&mut self.saved);
        self.cluster_identity = ClusterIdentity::new(match seed {
            Some(_) => ClusterLineage::default(),
            None => saved.lineage.clone(),
        });
        if let Some(seed) = seed {
            self.config.rng_seed = seed;
            self.manager = LockManager::new(self.config.clone(), now);
            self.claims.clear();
            self.read_only_check = ReadOnlyCheck::default();
        } else {
            self.manager = LockManager::resume(self.config.clone(), saved, now);
            let records = self.manager.snapshot_records(now);
            records
                .into_iter()
                .for_each(|record| self.saved.apply(record));
        }
        self.save_records();
        let claims = self
            .manager
            .list_claims(now, 10_000, None)
            .items
            .into_iter();
        claims.filter(|claim| !claim.tokens.is_empty()).count()
    }
}
