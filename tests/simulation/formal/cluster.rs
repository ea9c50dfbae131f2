//! The cluster as one machine that loses nothing: it applies the messages of sidecars and runs expiry timers.

use std::collections::BTreeSet;

use crate::model::{Config, Message, Mutant, RestoredLock, SIDECARS};

/// Tokens in a block.
pub const BLOCK: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    pub alive: bool,
    pub generation: u8,
    /// The last operation applied.
    pub seq: u8,
    /// The last renewal applied.
    pub renewal: u8,
    deadline: u8,
    /// The number of the request that waits for the lock.
    waiting: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    pub sidecar: usize,
    /// The number of the request that got the lock.
    request: u8,
    /// True if an ordinary claim holds the lock, false if it is delegated.
    is_claim: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub now: u8,
    pub elections: u8,
    pub sessions: [Session; SIDECARS],
    pub holder: Option<Holder>,
    /// The last token of the newest block.
    counter: u8,
}

impl Cluster {
    pub fn new(config: &Config) -> Self {
        let session = Session {
            alive: true,
            generation: 0,
            seq: 0,
            renewal: 0,
            deadline: config.ttl,
            waiting: None,
        };
        Self {
            now: 0,
            elections: 0,
            sessions: [session; SIDECARS],
            holder: None,
            counter: 0,
        }
    }

    pub fn may_expire(&self, sidecar: usize) -> bool {
        self.sessions[sidecar].alive && self.now >= self.sessions[sidecar].deadline
    }

    /// A new leader gives every session its full TTL.
    pub fn elect(&mut self, config: &Config) {
        self.elections += 1;
        for session in &mut self.sessions {
            session.deadline = if config.has_mutant(Mutant::NewLeaderKeepsOldTimers) {
                config.ttl
            } else {
                self.now + config.ttl
            };
        }
    }

    pub fn receive(&mut self, config: &Config, message: Message, net: &mut BTreeSet<Message>) {
        match message {
            Message::Renew {
                sidecar,
                generation,
                number,
            } => {
                let now = self.now;
                let Some(session) = self.session(config, sidecar, generation) else {
                    return;
                };
                if number > session.renewal {
                    session.renewal = number;
                    session.deadline = now + config.ttl;
                    net.insert(Message::Renewed {
                        sidecar,
                        generation,
                        number,
                    });
                }
            }
            Message::Expire { sidecar, number } => {
                let session = &mut self.sessions[sidecar];
                let superseded = number != session.renewal
                    && !config.has_mutant(Mutant::ExpiryIgnoresLaterRenewal);
                if session.alive && !superseded {
                    session.alive = false;
                    session.waiting = None;
                    if self.holder.is_some_and(|holder| holder.sidecar == sidecar) {
                        self.release_lock(net);
                    }
                }
            }
            Message::Open {
                sidecar,
                generation,
            } => self.handle_open(sidecar, generation, net),
            Message::Request {
                sidecar,
                generation,
                seq,
            } => {
                if self.apply_once(config, sidecar, generation, seq) {
                    self.handle_request(sidecar, seq, net);
                }
            }
            Message::Return {
                sidecar,
                generation,
                seq,
                request,
                still_held,
            } => {
                if !self.apply_once(config, sidecar, generation, seq) {
                    return;
                }
                match &mut self.holder {
                    Some(holder)
                        if holder.sidecar == sidecar
                            && holder.request == request
                            && !holder.is_claim =>
                    {
                        if still_held && !config.has_mutant(Mutant::ReturnForgetsHolder) {
                            holder.is_claim = true;
                        } else {
                            self.release_lock(net);
                        }
                    }
                    _ => {}
                }
            }
            Message::Release {
                sidecar,
                generation,
                seq,
            } => {
                let holds = |holder: Holder| holder.sidecar == sidecar && holder.is_claim;
                if self.apply_once(config, sidecar, generation, seq)
                    && self.holder.is_some_and(holds)
                {
                    self.release_lock(net);
                }
            }
            Message::Renewed { .. }
            | Message::Granted { .. }
            | Message::Recall { .. }
            | Message::Attached { .. } => {}
        }
    }

    /// Whether a message can still have an effect.
    pub fn may_have_effect(&self, config: &Config, message: Message) -> bool {
        let is_current = |sidecar: usize, generation: u8| {
            let session = &self.sessions[sidecar];
            let old = generation < session.generation;
            session.alive && (!old || config.has_mutant(Mutant::OldGenerationAccepted))
        };
        match message {
            Message::Renew {
                sidecar,
                generation,
                number,
            } => is_current(sidecar, generation) && number > self.sessions[sidecar].renewal,
            Message::Request {
                sidecar,
                generation,
                seq,
            }
            | Message::Return {
                sidecar,
                generation,
                seq,
                ..
            }
            | Message::Release {
                sidecar,
                generation,
                seq,
            } => is_current(sidecar, generation) && seq > self.sessions[sidecar].seq,
            Message::Expire { sidecar, number } => {
                let superseded = number != self.sessions[sidecar].renewal;
                self.sessions[sidecar].alive
                    && (!superseded || config.has_mutant(Mutant::ExpiryIgnoresLaterRenewal))
            }
            Message::Open {
                sidecar,
                generation,
            } => self.sessions[sidecar].alive && generation > self.sessions[sidecar].generation,
            _ => false,
        }
    }

    /// The session, if it is alive and this is its current process.
    fn session(&mut self, config: &Config, sidecar: usize, generation: u8) -> Option<&mut Session> {
        let session = &mut self.sessions[sidecar];
        let is_current =
            generation == session.generation || config.has_mutant(Mutant::OldGenerationAccepted);
        (session.alive && is_current).then_some(session)
    }

    /// Returns true if an operation is the next one of its session, and counts it as applied.
    fn apply_once(&mut self, config: &Config, sidecar: usize, generation: u8, seq: u8) -> bool {
        let Some(session) = self.session(config, sidecar, generation) else {
            return false;
        };
        let next = seq == session.seq + 1;
        if next {
            session.seq = seq;
        }
        next
    }

    /// A restarted sidecar takes over its session and learns what the session holds.
    fn handle_open(&mut self, sidecar: usize, generation: u8, net: &mut BTreeSet<Message>) {
        let session = &mut self.sessions[sidecar];
        if !session.alive || generation <= session.generation {
            return;
        }
        session.generation = generation;
        let Session { seq, waiting, .. } = *session;
        let lock = self
            .holder
            .filter(|holder| holder.sidecar == sidecar)
            .map(|holder| RestoredLock {
                request: holder.request,
                block: (!holder.is_claim).then(|| self.new_token_block()),
            });
        net.insert(Message::Attached {
            sidecar,
            generation,
            seq,
            waiting,
            lock,
        });
    }

    fn new_token_block(&mut self) -> u8 {
        self.counter += BLOCK;
        self.counter + 1 - BLOCK
    }

    fn handle_request(&mut self, sidecar: usize, seq: u8, net: &mut BTreeSet<Message>) {
        match self.holder {
            None => self.grant(sidecar, seq, net),
            Some(holder) => {
                self.sessions[sidecar].waiting = Some(seq);
                if !holder.is_claim {
                    net.insert(Message::Recall {
                        sidecar: holder.sidecar,
                        request: holder.request,
                    });
                }
            }
        }
    }

    fn grant(&mut self, sidecar: usize, seq: u8, net: &mut BTreeSet<Message>) {
        self.holder = Some(Holder {
            sidecar,
            request: seq,
            is_claim: false,
        });
        let first = self.new_token_block();
        net.insert(Message::Granted {
            sidecar,
            seq,
            first,
        });
    }

    fn release_lock(&mut self, net: &mut BTreeSet<Message>) {
        self.holder = None;
        for sidecar in 0..SIDECARS {
            if let Some(seq) = self.sessions[sidecar].waiting.take() {
                self.grant(sidecar, seq, net);
                return; // with two sidecars nobody else can wait
            }
        }
    }
}
