//! A sidecar with one app. It knows only its own clock and the messages that it has received.

use crate::cluster::BLOCK;
use crate::model::{Config, Message, Mutant};

/// The right to grant the lock without asking the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Delegation {
    request: u8,
    next: u8,
    end: u8,
    recalled: bool,
}

impl Delegation {
    fn new(request: u8, first_token: u8) -> Self {
        Self {
            request,
            next: first_token,
            end: first_token + BLOCK - 1,
            recalled: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sidecar {
    clock: u8,
    /// Ticks of the cluster's clock since the last tick of this one.
    pub cluster_ticks: u8,
    pub generation: u8,
    /// Whether the cluster has confirmed that this process owns the session.
    attached: bool,
    /// The number of the last renewal.
    renewal: u8,
    /// The number and the time of each renewal that was not acknowledged.
    sent: Vec<(u8, u8)>,
    safe_deadline: Option<u8>,
    seq: u8,
    requests: u8,
    /// The number of the request that waits for the lock.
    requested: Option<u8>,
    delegation: Option<Delegation>,
    /// The first token of the last block. It is on disk, so a restarted process knows it.
    old_block: u8,
    /// Whether the cluster lists the holder as an ordinary claim.
    is_claim: bool,
    /// The token of the granted claim. It is written to disk before the app learns of it.
    pub holds: Option<u8>,
}

impl Sidecar {
    /// A sidecar that has just opened its session.
    pub fn new(config: &Config) -> Self {
        Self {
            clock: 0,
            cluster_ticks: 0,
            generation: 0,
            attached: true,
            renewal: 0,
            sent: Vec::new(),
            safe_deadline: Some(config.safe()),
            seq: 0,
            requests: 0,
            requested: None,
            delegation: None,
            old_block: 0,
            is_claim: false,
            holds: None,
        }
    }

    pub fn tick(&mut self) {
        self.clock += 1;
        self.cluster_ticks = 0;
    }

    fn is_safe(&self) -> bool {
        self.safe_deadline
            .is_some_and(|safe_deadline| self.clock < safe_deadline)
    }

    /// Whether an app that asks now is told that it holds the lock.
    pub fn reports_grant(&self) -> bool {
        self.holds.is_some() && self.is_safe()
    }

    pub fn may_renew(&self, config: &Config) -> bool {
        self.renewal < config.renewals && self.attached
    }

    pub fn renew(&mut self, sidecar: usize) -> Message {
        self.renewal += 1;
        self.sent.push((self.renewal, self.clock));
        Message::Renew {
            sidecar,
            generation: self.generation,
            number: self.renewal,
        }
    }

    pub fn may_request(&self, config: &Config) -> bool {
        let idle = self.requested.is_none() && self.delegation.is_none() && self.holds.is_none();
        self.requests < config.requests && self.attached && idle && !self.is_claim
    }

    pub fn request(&mut self, sidecar: usize) -> Message {
        self.requests += 1;
        self.seq += 1;
        self.requested = Some(self.seq);
        Message::Request {
            sidecar,
            generation: self.generation,
            seq: self.seq,
        }
    }

    pub fn may_grant(&self) -> bool {
        let left =
            |delegation: Delegation| !delegation.recalled && delegation.next <= delegation.end;
        self.delegation.is_some_and(left) && self.holds.is_none() && self.is_safe()
    }

    /// Grants the lock locally and returns the token.
    pub fn grant(&mut self) -> Option<u8> {
        let delegation = self.delegation.as_mut()?;
        let token = delegation.next;
        delegation.next += 1;
        self.holds = Some(token);
        Some(token)
    }

    pub fn release(&mut self, sidecar: usize) -> Option<Message> {
        self.holds = None;
        if !std::mem::take(&mut self.is_claim) {
            return None;
        }
        self.seq += 1;
        Some(Message::Release {
            sidecar,
            generation: self.generation,
            seq: self.seq,
        })
    }

    pub fn may_return(&self) -> bool {
        self.attached
            && self
                .delegation
                .is_some_and(|delegation| delegation.recalled)
    }

    /// Returns the delegation. The message says whether a claim still holds the lock.
    pub fn return_delegation(&mut self, sidecar: usize) -> Option<Message> {
        let delegation = self.delegation.take()?;
        self.seq += 1;
        let still_held = self.holds.is_some();
        self.is_claim = still_held;
        Some(Message::Return {
            sidecar,
            generation: self.generation,
            seq: self.seq,
            request: delegation.request,
            still_held,
        })
    }

    /// The process is killed. Another one starts with what is on disk, and without a safe deadline.
    pub fn restart(&mut self, sidecar: usize) -> Message {
        self.generation += 1;
        self.attached = false;
        self.sent.clear();
        self.safe_deadline = None;
        self.requested = None;
        self.delegation = None;
        self.is_claim = false;
        Message::Open {
            sidecar,
            generation: self.generation,
        }
    }

    /// Whether a message can still have an effect.
    pub fn may_have_effect(&self, message: Message) -> bool {
        let unsure = !self.attached;
        match message {
            Message::Renewed {
                generation, number, ..
            } => {
                let open = self.sent.iter().any(|(sent, _)| *sent == number);
                generation == self.generation && open
            }
            Message::Granted { seq, .. } => unsure || self.requested == Some(seq),
            Message::Recall { request, .. } => {
                let can_recall =
                    |delegation: Delegation| delegation.request == request && !delegation.recalled;
                unsure || self.requested == Some(request) || self.delegation.is_some_and(can_recall)
            }
            Message::Attached { generation, .. } => unsure && generation == self.generation,
            _ => false,
        }
    }

    pub fn receive(&mut self, config: &Config, message: Message) {
        match message {
            Message::Renewed {
                generation, number, ..
            } if generation == self.generation => {
                self.renewed(config, number);
            }
            Message::Granted { seq, first, .. } if self.requested == Some(seq) => {
                self.requested = None;
                self.old_block = first;
                self.delegation = Some(Delegation::new(seq, first));
            }
            Message::Recall { request, .. } => {
                if let Some(delegation) = self
                    .delegation
                    .as_mut()
                    .filter(|delegation| delegation.request == request)
                {
                    delegation.recalled = true;
                }
            }
            Message::Attached {
                generation,
                seq,
                waiting,
                lock,
                ..
            } if generation == self.generation && !self.attached => {
                self.attached = true;
                self.seq = seq;
                self.requested = waiting;
                self.is_claim = lock.is_some_and(|restored| restored.block.is_none());
                let again = config.has_mutant(Mutant::TokenBlockReused);
                self.delegation = lock.and_then(|restored| {
                    let first = restored.block?;
                    let first = if again { self.old_block } else { first };
                    Some(Delegation::new(restored.request, first))
                });
                if lock.is_none() {
                    self.holds = None;
                }
            }
            _ => {}
        }
    }

    fn renewed(&mut self, config: &Config, number: u8) {
        let Some((_, sent)) = self.sent.iter().find(|(sent, _)| *sent == number) else {
            return;
        };
        let from = if config.has_mutant(Mutant::DeadlineFromReceipt) {
            self.clock
        } else {
            *sent
        };
        let safe_deadline = from + config.safe();
        self.safe_deadline = Some(
            self.safe_deadline
                .map_or(safe_deadline, |before| before.max(safe_deadline)),
        );
        self.sent.retain(|(sent, _)| *sent > number); // older ones cannot extend the deadline
    }
}
