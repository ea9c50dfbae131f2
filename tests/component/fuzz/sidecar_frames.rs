//! Generates frames of hostile sidecars: mostly well-formed, with false contents.

use std::collections::BTreeMap;

use sidelock::table::Table;
use sidelock::table::claim::Mode;
use sidelock::table::id::{SessionId, Token};
use sidelock::table::state::delegation_state::DelegationState;
use sidelock::table::state::lock_table::ClaimStage;
use sidelock::wire::v1;

use crate::dice::Dice;

pub const LOCKS: [&str; 4] = ["a", "b", "c", "pool"];
const CLAIMS: [&str; 6] = ["c1", "c2", "c3", "c4", "c5", "c6"];
const OWNERS: [&str; 3] = ["o1", "o2", "o3"];

/// The state of a sidecar's session. The generated frames mostly refer to it, so that they pass simple checks.
#[derive(Debug, Default)]
pub struct KnownState {
    pub session: u64,
    pub generation: u32,
    pub next_seq: u64,
    pub acked: u64,
    pub renewal: u64,
    /// The numbers of its claims.
    pub claims: Vec<u64>,
    /// The numbers of its delegations.
    pub delegations: Vec<u64>,
    /// For each delegation its mode and some of its tokens.
    pub delegated_tokens: Vec<(Mode, Vec<u64>)>,
    /// Whether returned delegations are correct and renewal numbers far from the greatest possible one.
    pub honest_returns: bool,
    /// The numbers of the waiting claims.
    pub waiting: Vec<u64>,
    /// The tokens of its claims and delegations.
    pub tokens: Vec<u64>,
}

impl KnownState {
    pub fn of(table: &Table, id: SessionId) -> Self {
        let Some(session) = table.session(id) else {
            return Self::default();
        };
        let mut known = Self {
            session: id.0,
            generation: session.generation.0,
            next_seq: session.last_seq.0.saturating_add(1),
            acked: session.acked_seq.0,
            renewal: session.last_renewal.0,
            ..Self::default()
        };
        for (name, claim) in table.claims_of(id) {
            known.claims.push(name.seq.0);
            match &claim.stage {
                ClaimStage::Waiting { .. } => known.waiting.push(name.seq.0),
                ClaimStage::Holding { tokens, .. } => {
                    known.tokens.extend(tokens.iter().map(|token| token.get()));
                }
            }
            if let Some(DelegationState::Granted { block, .. }) = table.delegation_state(name) {
                known.delegations.push(name.seq.0);
                let tokens: Vec<u64> = block.tokens().take(3).map(Token::get).collect();
                known.tokens.extend(&tokens);
                known.delegated_tokens.push((claim.locks[0].mode, tokens));
            }
        }
        known
    }
}

pub fn open(dice: &mut Dice, key: u8, generation: u32) -> v1::OpenSession {
    v1::OpenSession {
        key: vec![key; if dice.once_in(32) { 15 } else { 16 }],
        ttl_ms: dice.usual_or_any32(&[3_000, 10_000]),
        identity: dice.text(&["pod-0", "pod-1"]),
        generation: dice.usual_or_any32(&[
            generation,
            generation,
            generation,
            generation.saturating_add(1),
        ]),
        principal: String::new(),
        name_prefix: "".into(),
    }
}

pub fn renewal(dice: &mut Dice, known: &KnownState) -> v1::Renewal {
    let next = known.renewal.saturating_add(1);
    let number = dice.usual_or_any(&[next, next, next.saturating_add(1), known.renewal]);
    v1::Renewal {
        session: dice.usual_or_any(&[known.session]),
        generation: dice.usual_or_any32(&[known.generation]),
        number: if known.honest_returns {
            number.min(1 << 60)
        } else {
            number
        },
        acked: dice.usual_or_any(&[0, known.renewal]),
        requests_rest: dice.once_in(3),
    }
}

pub fn operation(dice: &mut Dice, known: &KnownState) -> v1::Operation {
    use v1::operation::Operation as Wire;
    let operation = match dice.below(16) {
        0..=3 => Wire::Acquire(acquire(dice)),
        4..=6 => Wire::Delegate(v1::Delegate {
            acquire: Some(acquire(dice)),
            block_size: dice.usual_or_any32(&[1, 3, 100]),
        }),
        7..=9 => Wire::ReturnDelegation(return_delegation(dice, known)),
        10 => Wire::ReportInUse(v1::ReportInUse {
            delegation: dice.usual_or_any(&known.delegations),
            info: Some(claim_info(dice)),
        }),
        11 => Wire::RefillTokens(v1::RefillTokens {
            delegation: dice.usual_or_any(&known.delegations),
            block_size: dice.usual_or_any32(&[0, 1, 3]),
        }),
        12 => Wire::ReassignWaiter(v1::ReassignWaiter {
            claim: dice.usual_or_any(&known.waiting),
            info: Some(claim_info(dice)),
        }),
        13..=14 => Wire::Release(v1::Release {
            claim: dice.usual_or_any(&known.claims),
            cause: dice.usual_or_any32(&[1, 2, 3, 4, 5]).cast_signed(),
            waited_ms: dice.usual_or_any(&[10]),
            held_ms: dice.usual_or_any(&[10]),
            min_hold_claim: match dice.once_in(4) {
                true => dice.usual_or_any(&known.claims),
                false => 0,
            },
            min_hold_left_ms: dice.usual_or_any32(&[1_000]),
            withdrawn_claim: match dice.once_in(4) {
                true => dice.usual_or_any(&known.claims),
                false => 0,
            },
            keeps_turn: dice.once_in(4),
        }),
        _ if dice.once_in(3) => Wire::ReportTurn(v1::TurnReport {
            turn: dice.usual_or_any(&known.delegations),
            turn_age_ms: dice.usual_or_any(&[10]),
            ended: return_delegation(dice, known).ended.pop(),
            next: Some(v1::ServedWaiter {
                claim: dice.usual_or_any(&known.waiting),
                token: dice.usual_or_any(&known.tokens),
                waited_ms: dice.usual_or_any(&[10]),
            }),
        }),
        _ if dice.once_in(4) => Wire::CloseSession(v1::CloseSession {}),
        _ => Wire::SetValue(v1::SetValue {
            claim: dice.usual_or_any(&known.claims),
            value: dice.text(&["leader"]),
        }),
    };
    let mostly = known.next_seq;
    v1::Operation {
        session: dice.usual_or_any(&[known.session]),
        generation: dice.usual_or_any32(&[known.generation]),
        seq: dice.usual_or_any(&[mostly, mostly, mostly, mostly, mostly.saturating_sub(1)]),
        acked: dice.usual_or_any(&[known.acked, mostly.saturating_sub(2)]),
        tracestate: String::new(),
        traceparent: dice.text(&[
            "",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ]),
        waited_ms: 0,
        reserved_by: match dice.once_in(4) {
            true => dice.usual_or_any(&known.claims),
            false => 0,
        },
        operation: (!dice.once_in(64)).then_some(operation),
    }
}

pub fn acquire(dice: &mut Dice) -> v1::Acquire {
    let locks = match dice.byte() {
        0..=179 => 1,
        180..=239 => 2,
        240..=251 => 3,
        _ => 0,
    };
    v1::Acquire {
        info: Some(claim_info(dice)),
        locks: (0..locks).map(|_| lock_request(dice)).collect(),
        wait: !dice.once_in(4),
        metadata: metadata(dice),
        value: dice.once_in(8).then(|| dice.text(&["v"])),
        accepts_turn: dice.once_in(2),
    }
}

fn lock_request(dice: &mut Dice) -> v1::LockRequest {
    let name = dice.text(&LOCKS);
    let (mode, permits, limit) = mode(dice, &name);
    v1::LockRequest {
        name,
        mode,
        permits,
        limit,
    }
}

fn mode(dice: &mut Dice, name: &str) -> (i32, u32, u32) {
    let semaphore = name == "pool" || dice.once_in(16);
    if semaphore && !dice.once_in(16) {
        return (
            3,
            dice.usual_or_any32(&[1, 1, 2, 3]),
            dice.usual_or_any32(&[3, 3, 3, 5]),
        );
    }
    (dice.usual_or_any32(&[1, 1, 2, 2]).cast_signed(), 0, 0)
}

fn claim_info(dice: &mut Dice) -> v1::ClaimInfo {
    v1::ClaimInfo {
        claim_id: dice.text(&CLAIMS),
        owner: dice.text(&OWNERS),
        priority: dice.usual_or_any32(&[0, 0, 5, 9]),
        ..v1::ClaimInfo::default()
    }
}

fn metadata(dice: &mut Dice) -> BTreeMap<String, String> {
    let some = dice.once_in(8).then(|| ("k".to_owned(), "v".to_owned()));
    some.into_iter().collect()
}

fn return_delegation(dice: &mut Dice, known: &KnownState) -> v1::DelegationReturn {
    if known.honest_returns {
        return honest_return(dice, known);
    }
    let retained_count = match dice.byte() {
        0..=99 => 0,
        100..=199 => 1,
        200..=250 => 2,
        _ => 5,
    };
    v1::DelegationReturn {
        delegation: dice.usual_or_any(&known.delegations),
        newest_token: token_or_none(dice, known),
        newest_exclusive_token: token_or_none(dice, known),
        grant_count: dice.usual_or_any(&[1]),
        retained: (0..retained_count)
            .map(|_| retained_claim(dice, known))
            .collect(),
        ended: (0..dice.below(3)).map(|_| ended(dice, known)).collect(),
        more: dice.once_in(4),
        sent_at_ms: 0,
    }
}

/// A correct return, with at most one claim that still holds the lock.
fn honest_return(dice: &mut Dice, known: &KnownState) -> v1::DelegationReturn {
    let place = dice.below(known.delegations.len());
    let Some((mode, tokens)) = known.delegated_tokens.get(place) else {
        return v1::DelegationReturn::default();
    };
    let newest = (dice.once_in(2) && !tokens.is_empty()).then(|| dice.pick(tokens));
    let (raw, permits, limit) = match *mode {
        Mode::Exclusive => (1, 0, 0),
        Mode::Shared => (2, 0, 0),
        Mode::Semaphore { permits, limit } => (3, permits, limit),
    };
    let retained = newest
        .filter(|_| dice.once_in(2))
        .map(|token| v1::RetainedClaim {
            info: Some(claim_info(dice)),
            mode: raw,
            token,
            metadata: metadata(dice),
            permits,
            limit,
            held_ms: dice.usual_or_any(&[10]),
            granted_at_ms: 0,
            waited_ms: 0,
        });
    v1::DelegationReturn {
        delegation: known.delegations[place],
        newest_token: newest.unwrap_or(0),
        newest_exclusive_token: newest.filter(|_| *mode == Mode::Exclusive).unwrap_or(0),
        grant_count: dice.usual_or_any(&[1]),
        retained: retained.into_iter().collect(),
        ended: (0..dice.below(3)).map(|_| ended(dice, known)).collect(),
        more: false,
        sent_at_ms: 0,
    }
}

fn token_or_none(dice: &mut Dice, known: &KnownState) -> u64 {
    if dice.once_in(2) {
        return 0;
    }
    dice.usual_or_any(&known.tokens)
}

fn retained_claim(dice: &mut Dice, known: &KnownState) -> v1::RetainedClaim {
    let lock = dice.pick(&LOCKS);
    let (mode, permits, limit) = mode(dice, lock);
    v1::RetainedClaim {
        info: Some(claim_info(dice)),
        mode,
        token: dice.usual_or_any(&known.tokens),
        metadata: metadata(dice),
        permits,
        limit,
        held_ms: dice.usual_or_any(&[10]),
        granted_at_ms: 0,
        waited_ms: 0,
    }
}

fn ended(dice: &mut Dice, known: &KnownState) -> v1::EndedClaim {
    let lock = dice.pick(&LOCKS);
    let (mode, permits, limit) = mode(dice, lock);
    v1::EndedClaim {
        info: Some(claim_info(dice)),
        mode,
        token: dice.usual_or_any(&known.tokens),
        cause: dice.usual_or_any32(&[1, 2, 3]).cast_signed(),
        waited_ms: dice.usual_or_any(&[10]),
        held_ms: dice.usual_or_any(&[10]),
        permits,
        limit,
        granted_at_ms: 0,
    }
}

/// A well-formed frame with several parts.
pub fn frame(dice: &mut Dice, known: &KnownState) -> v1::SidecarFrame {
    v1::SidecarFrame {
        cluster_id: dice.text(&["cluster"]),
        to: dice.usual_or_any(&[1]),
        ready_for_grants: dice.once_in(2),
        last_commit: None,
        credentials: None,
        wants_heartbeats: false,
        is_async: dice.once_in(4),
        needs_flush: dice.once_in(8),
        policy_subscription: None,
        open: dice.once_in(2).then(|| open(dice, 1, 1)),
        renewals: (0..dice.below(2)).map(|_| renewal(dice, known)).collect(),
        operations: (0..=dice.below(3))
            .map(|_| operation(dice, known))
            .collect(),
        queries: Vec::new(),
        attempts: Vec::new(),
        local_waits: Vec::new(),
        local_queues: Vec::new(),
    }
}
