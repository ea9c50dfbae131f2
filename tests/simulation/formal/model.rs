//! The state of the whole system and every step that it can take. The cluster and each sidecar have clocks of their own.

use std::collections::BTreeSet;

use stateright::{Model, Property};

use crate::cluster::Cluster;
use crate::properties;
use crate::resource::Resource;
use crate::sidecar::Sidecar;

pub const SIDECARS: usize = 2;

/// A deliberate bug, which must break a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The deadline counts from when the acknowledgement arrived.
    DeadlineFromReceipt,
    /// The deadline leaves no margin for clocks of different rates.
    NoMargin,
    /// An expiry has an effect although a renewal was applied after its proposal.
    ExpiryIgnoresLaterRenewal,
    /// A new leader uses timers that miss the last renewals.
    NewLeaderKeepsOldTimers,
    /// A returned delegation frees the lock although a claim still holds it.
    ReturnForgetsHolder,
    /// Messages of a replaced process are accepted.
    OldGenerationAccepted,
    /// A restarted process uses its old block of tokens again.
    TokenBlockReused,
}

/// The variant of the protocol, and how much of it is explored.
#[derive(Clone)]
pub struct Config {
    pub name: &'static str,
    /// In ticks of the cluster's clock.
    pub ttl: u8,
    /// The part of the TTL during which a claim is safe, in ticks of the sidecar's clock.
    pub safe: u8,
    /// The most ticks of the cluster's clock between two ticks of a sidecar's clock. `None` allows any number.
    pub rate: Option<u8>,
    /// The exploration ends after this many ticks of the cluster's clock.
    pub cluster_ticks_max: u8,
    /// The most renewals of each sidecar. `requests` and `restarts` count the same way.
    pub renewals: u8,
    /// How many of the sidecars renew at all.
    pub renewing_sidecars: usize,
    pub requests: u8,
    pub restarts: u8,
    pub elections: u8,
    /// Whether apps access the resource.
    pub writes: bool,
    pub compares_tokens: bool,
    pub mutant: Option<Mutant>,
}

/// A message in the network. The network never removes a message: it can arrive late, twice, out of order or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Renew {
        sidecar: usize,
        generation: u8,
        number: u8,
    },
    Renewed {
        sidecar: usize,
        generation: u8,
        number: u8,
    },
    Request {
        sidecar: usize,
        generation: u8,
        seq: u8,
    },
    Granted {
        sidecar: usize,
        seq: u8,
        first: u8,
    },
    Recall {
        sidecar: usize,
        request: u8,
    },
    Return {
        sidecar: usize,
        generation: u8,
        seq: u8,
        request: u8,
        still_held: bool,
    },
    Release {
        sidecar: usize,
        generation: u8,
        seq: u8,
    },
    Expire {
        sidecar: usize,
        number: u8,
    },
    Open {
        sidecar: usize,
        generation: u8,
    },
    Attached {
        sidecar: usize,
        generation: u8,
        seq: u8,
        waiting: Option<u8>,
        lock: Option<RestoredLock>,
    },
}

/// The lock of a session, as a restarted sidecar learns of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RestoredLock {
    pub request: u8,
    /// A new block of tokens if the lock is delegated, `None` if an ordinary claim holds it.
    pub block: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub cluster: Cluster,
    pub sidecars: [Sidecar; SIDECARS],
    pub resource: Resource,
    pub net: BTreeSet<Message>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    ClusterTicks,
    SidecarTicks(usize),
    Elect,
    ProposeExpiry(usize),
    Deliver(Message),
    Renew(usize),
    Request(usize),
    Grant(usize),
    Release(usize),
    Return(usize),
    Restart(usize),
    Read(usize),
    Write(usize),
}

impl Config {
    /// Clock rates differ by a factor of two at most, so a claim with a TTL of 3 is safe for 1 tick.
    pub fn normal() -> Self {
        Self {
            name: "normal",
            ttl: 3,
            safe: 1,
            rate: Some(2),
            cluster_ticks_max: 3,
            renewals: 1,
            renewing_sidecars: 2,
            requests: 1,
            restarts: 0,
            elections: 0,
            writes: false,
            compares_tokens: true,
            mutant: None,
        }
    }

    pub fn with_a_restart() -> Self {
        Self {
            name: "restart",
            renewing_sidecars: 1,
            restarts: 1,
            ..Self::normal()
        }
    }

    pub fn with_an_election() -> Self {
        Self {
            name: "election",
            elections: 1,
            ..Self::normal()
        }
    }

    pub fn with_any_clock_rate() -> Self {
        Self {
            name: "clocks of any rate",
            rate: None,
            renewals: 0,
            writes: true,
            ..Self::normal()
        }
    }

    pub fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    pub fn safe(&self) -> u8 {
        if self.has_mutant(Mutant::NoMargin) {
            self.ttl
        } else {
            self.safe
        }
    }

    fn cluster_may_tick(&self, state: &State) -> bool {
        let in_step = |sidecar: &Sidecar| self.rate.is_none_or(|most| sidecar.cluster_ticks < most);
        state.cluster.now < self.cluster_ticks_max && state.sidecars.iter().all(in_step)
    }
}

impl State {
    fn new(config: &Config) -> Self {
        Self {
            cluster: Cluster::new(config),
            sidecars: std::array::from_fn(|_| Sidecar::new(config)),
            resource: Resource::default(),
            net: BTreeSet::new(),
        }
    }

    fn deliver(&mut self, config: &Config, message: Message) {
        match message {
            Message::Renewed { sidecar, .. }
            | Message::Granted { sidecar, .. }
            | Message::Recall { sidecar, .. }
            | Message::Attached { sidecar, .. } => self.sidecars[sidecar].receive(config, message),
            _ => self.cluster.receive(config, message, &mut self.net),
        }
    }

    /// States that differ only in messages without an effect are the same state.
    fn drop_ineffective_messages(&mut self, config: &Config) {
        let Self {
            cluster,
            sidecars,
            net,
            ..
        } = self;
        net.retain(|message| match message {
            Message::Renewed { sidecar, .. }
            | Message::Granted { sidecar, .. }
            | Message::Recall { sidecar, .. }
            | Message::Attached { sidecar, .. } => sidecars[*sidecar].may_have_effect(*message),
            _ => cluster.may_have_effect(config, *message),
        });
    }
}

impl Model for Config {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.cluster_may_tick(state) {
            actions.push(Action::ClusterTicks);
        }
        if state.cluster.elections < self.elections {
            actions.push(Action::Elect);
        }
        for (at, sidecar) in state.sidecars.iter().enumerate() {
            let may = [
                (sidecar.cluster_ticks > 0, Action::SidecarTicks(at)),
                (state.cluster.may_expire(at), Action::ProposeExpiry(at)),
                (
                    at < self.renewing_sidecars && sidecar.may_renew(self),
                    Action::Renew(at),
                ),
                (sidecar.may_request(self), Action::Request(at)),
                (sidecar.may_grant(), Action::Grant(at)),
                (sidecar.holds.is_some(), Action::Release(at)),
                (sidecar.may_return(), Action::Return(at)),
                (
                    at == 0 && sidecar.generation < self.restarts,
                    Action::Restart(at),
                ),
                (self.writes && state.resource.may_read(at), Action::Read(at)),
                (
                    self.writes && state.resource.may_write(at),
                    Action::Write(at),
                ),
            ];
            actions.extend(
                may.iter()
                    .filter(|(may, _)| *may)
                    .map(|(_, action)| *action),
            );
        }
        actions.extend(state.net.iter().copied().map(Action::Deliver));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::ClusterTicks => {
                state.cluster.now += 1;
                let most = self.rate.unwrap_or(1);
                for sidecar in &mut state.sidecars {
                    sidecar.cluster_ticks = (sidecar.cluster_ticks + 1).min(most);
                }
            }
            Action::SidecarTicks(at) => state.sidecars[at].tick(),
            Action::Elect => state.cluster.elect(self),
            Action::ProposeExpiry(sidecar) => {
                let number = state.cluster.sessions[sidecar].renewal;
                state.net.insert(Message::Expire { sidecar, number });
            }
            Action::Deliver(message) => state.deliver(self, message),
            Action::Renew(at) => {
                let message = state.sidecars[at].renew(at);
                state.net.insert(message);
            }
            Action::Request(at) => {
                let message = state.sidecars[at].request(at);
                state.net.insert(message);
            }
            Action::Grant(at) => {
                let token = state.sidecars[at].grant()?;
                state.resource.granted(at, token);
            }
            Action::Release(at) => {
                state.net.extend(state.sidecars[at].release(at));
                state.resource.release(at);
            }
            Action::Return(at) => {
                state.net.extend(state.sidecars[at].return_delegation(at));
            }
            Action::Restart(at) => {
                let message = state.sidecars[at].restart(at);
                state.net.insert(message);
            }
            Action::Read(at) => state.resource.read(self, at),
            Action::Write(at) => state.resource.write(self, at),
        }
        state.drop_ineffective_messages(self);
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(self)
    }
}
