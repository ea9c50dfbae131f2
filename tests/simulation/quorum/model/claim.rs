//! The life of one claim, as its app knows it.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use sidelock::sidecar::service::ClaimRequest;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::{ClaimId, LockName, Token};
use sidelock::table::version::Feature;

use crate::pod::Pod;

/// The time of what has not happened. A duration can still be added to it.
pub const NEVER: u64 = u64::MAX / 2;

/// The least simulated time in which a clock that is in bounds measures this duration.
pub fn at_least_us(duration: Duration) -> u64 {
    duration.as_micros() as u64 * 94 / 100
}

/// The most simulated time for that.
pub fn at_most_us(duration: Duration) -> u64 {
    duration.as_micros() as u64 * 106 / 100
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The sidecar may grant it under a delegation.
    Session,
    Durable,
    /// The keys of a Redis client.
    Key,
}

/// How long a claim may stay after its app has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remainder {
    Nothing,
    MinHold,
    Lease,
}

#[derive(Debug)]
struct Value {
    text: Option<Arc<str>>,
    sent_at: u64,
    acknowledged_at: u64,
}

#[derive(Debug)]
pub struct ModelClaim {
    pub id: ClaimId,
    pub kind: Kind,
    pub pod: usize,
    pub team: Arc<str>,
    /// With the cluster's names.
    pub locks: Vec<LockRequest>,
    /// The table had at least this version at the request.
    pub table_version: u32,
    /// Set if another team has a claim with this id: the lower `table_version` of the two.
    pub id_shared_at_version: Option<u32>,
    pub requested_at: u64,
    /// Since then, the claim has had its place in the queue.
    pub queued_at: u64,
    /// Whether the app waits for the grant at its sidecar now.
    pub is_awaited: bool,
    /// Whether the sidecar may still be undoing an earlier request. A grant of the cluster comes after that, but a local one need not.
    pub has_earlier_request: bool,
    /// When the app first got a safe time, and its tokens.
    pub granted_at: u64,
    pub tokens: Vec<Token>,
    pub safe_until: u64,
    /// The last safe time for an app that counts it from its request.
    pub safe_from_request_until: u64,
    pub released_at: u64,
    /// When the app ended.
    pub abandoned: Option<(u64, Remainder)>,
    /// Whether the pod was replaced, and the sidecar's state with it.
    pub has_lost_pod: bool,
    /// From then on, the claim neither holds nor waits.
    pub gone_at: u64,
    /// A restore from a backup can end the claim early, or bring it back.
    pub unknown_from: u64,
    /// Whether an operator's break may hit the claim, and whether that would cut its safe time short.
    pub may_be_broken: bool,
    pub may_lose_safe_time: bool,
    pub longest_ttl: Duration,
    pub min_hold: Duration,
    values: Vec<Value>,
}

impl ModelClaim {
    pub fn new(now: u64, pod: &Pod, id: ClaimId, kind: Kind, request: &ClaimRequest) -> Self {
        let locks = pod.config.name_prefix.prefixed_locks(&request.locks);
        Self {
            id,
            kind,
            pod: pod.number,
            team: pod.team().clone(),
            locks: locks.expect("the names are short"),
            table_version: 0,
            id_shared_at_version: None,
            requested_at: now,
            queued_at: NEVER,
            is_awaited: false,
            has_earlier_request: false,
            granted_at: NEVER,
            tokens: Vec::new(),
            safe_until: 0,
            safe_from_request_until: 0,
            released_at: NEVER,
            abandoned: None,
            has_lost_pod: false,
            gone_at: NEVER,
            unknown_from: NEVER,
            may_be_broken: false,
            may_lose_safe_time: false,
            longest_ttl: request.ttl,
            min_hold: request.min_hold,
            values: vec![Value {
                text: request.value.clone(),
                sent_at: now,
                acknowledged_at: now,
            }],
        }
    }

    /// Whether the table had this feature during the claim's whole life.
    pub fn had(&self, feature: Feature) -> bool {
        self.table_version >= feature.since()
    }

    /// The app sends a renewal with this lease. Only a durable claim keeps a longer one.
    pub fn request_lease(&mut self, now: u64, ttl: Duration) {
        self.longest_ttl = self.longest_ttl.max(ttl);
        if self.kind != Kind::Durable {
            self.safe_until = self.safe_until.min(now + at_least_us(ttl));
        }
    }

    /// The app sends the returned value.
    pub fn next_value(&mut self, now: u64) -> Arc<str> {
        let text: Arc<str> = format!("v{}", self.values.len()).into();
        self.values.push(Value {
            text: Some(text.clone()),
            sent_at: now,
            acknowledged_at: NEVER,
        });
        text
    }

    pub fn acknowledge_value(&mut self, now: u64) {
        self.values
            .last_mut()
            .expect("the request is the first")
            .acknowledged_at = now;
    }

    /// The app sends its release. It still relies on the minimum hold, which began after the request.
    pub fn give_up(&mut self, now: u64, min_hold: Duration) {
        self.released_at = self.released_at.min(now);
        self.safe_until = self
            .safe_until
            .min(now.max(self.requested_at + at_least_us(min_hold)));
    }

    /// The app sends nothing further that could keep the claim.
    pub fn abandon(&mut self, now: u64, remainder: Remainder) {
        self.is_awaited = false;
        if self.abandoned.is_none_or(|(_, before)| remainder < before) {
            self.abandoned = Some((now, remainder));
        }
    }

    /// Without `force`, a durable claim or a key keeps the time that it was promised, but not its minimum hold.
    pub fn expose_to_break(&mut self, now: u64, is_forced: bool) {
        self.may_be_broken = true;
        if is_forced || self.kind == Kind::Session || !self.min_hold.is_zero() {
            self.may_lose_safe_time = true;
            self.safe_until = self.safe_until.min(now);
        }
    }

    /// The app has learned that the claim has ended.
    pub fn check_end(&self, now: u64, response: &impl Debug) -> Result<(), String> {
        match now < self.safe_until && !self.may_be_broken {
            true => Err(format!("a claim has ended while it was safe: {response:?}")),
            false => Ok(()),
        }
    }

    pub fn is_known(&self, at: u64) -> bool {
        at < self.unknown_from
    }

    pub fn may_exist(&self, at: u64) -> bool {
        (self.requested_at..=self.gone_at).contains(&at) || !self.is_known(at)
    }

    pub fn must_hold(&self, at: u64) -> bool {
        self.granted_at < at && at < self.safe_until && self.is_known(at)
    }

    /// Whether the claim waits, or its grant is on the way to the app.
    pub fn must_be_queued(&self, at: u64) -> bool {
        self.queued_at < at
            && at < self.granted_at
            && self.granted_at != NEVER
            && !self.may_be_broken
    }

    /// A value whose request got no response can arrive at any later time.
    pub fn may_have_value(&self, at: u64, text: Option<&Arc<str>>) -> bool {
        let newest = self.values.iter().rposition(|it| it.acknowledged_at < at);
        let mut values = self.values.iter().enumerate();
        let is_possible = values.any(|(index, it)| {
            it.text.as_ref() == text
                && it.sent_at <= at
                && (Some(index) >= newest || it.acknowledged_at == NEVER)
        });
        let is_in_min_hold = self.released_at <= at && !self.min_hold.is_zero();
        is_possible || is_in_min_hold || !self.is_known(at)
    }

    pub fn mode_on(&self, lock: &LockName) -> Option<Mode> {
        Some(self.locks.iter().find(|it| it.name == *lock)?.mode)
    }

    pub fn token_on(&self, lock: &LockName) -> Option<Token> {
        let index = self.locks.iter().position(|it| it.name == *lock)?;
        self.tokens.get(index).copied()
    }
}
