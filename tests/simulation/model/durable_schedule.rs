//! Random commands for durable claims, consent and closures.

use std::sync::Arc;

use sidelock_table::claim::{ClaimInfo, EndCause};
use sidelock_table::command::{
    Acquire, Closure, Command, ConsentRule, ConsentVote, DurableRelease, LeaseRenewal, Policy, Take,
};
use sidelock_table::id::{
    ClaimId, ClaimRef, DURABLE_SEQS, OwnerId, RenewalNumber, Revision, Seq, SessionId,
};
use sidelock_table::team::Team;

use super::reference_model::{ReferenceModel, Session};
use super::schedule::{self, PREFIXES, Profile, RandomNumbers};

/// Those who vote. All sidecars have the first identity.
pub const IDENTITIES: [&str; 5] = ["pod", "ops/ann", "ops/bob", "checker", "stranger"];

/// The command that a random number stands for in the present state.
pub fn command(profile: &Profile, model: &ReferenceModel, step: u64) -> Command {
    let random = &mut RandomNumbers::new(!step);
    let command = match random.pick(&model.sessions) {
        Some(session) if profile.has_keys && random.percent(40) => {
            super::transaction_schedule::command(model, session.id, random)
        }
        Some(session) if random.percent(profile.durable) => {
            durable_command(profile, model, session, random)
        }
        _ => schedule::command(profile, model, step),
    };
    match profile.has_quotas {
        true => super::quotas::with_quota(command, step),
        false => command,
    }
}

fn durable_command(
    profile: &Profile,
    model: &ReferenceModel,
    session: &Session,
    random: &mut RandomNumbers,
) -> Command {
    match random.below(100) {
        0..=34 => Command::Take(Box::new(take(profile, model, session, random))),
        35..=47 => {
            let renewals = (0..1 + random.below(3)).map(|_| renewal(model, random));
            Command::RenewLeases(renewals.collect())
        }
        48..=59 => Command::ReleaseDurable(release(model, random)),
        60..=70 => {
            let expiries = (0..1 + random.below(3)).filter_map(|_| expiry(model, random));
            Command::ExpireLeases(expiries.collect())
        }
        71..=73 => Command::AdvanceClock {
            since: match random.percent(90) {
                true => model.clock_revision,
                false => Revision(1),
            },
            ms: below(random, 90_000),
        },
        74..=84 => Command::Vote(vote(model, random)),
        85 => Command::EndConsent {
            claim: match random.pick(&model.pending) {
                Some(pending) => pending.name,
                None => ended_claim(model),
            },
        },
        86..=91 => Command::SetPolicy {
            prefix: prefix(random),
            policy: random.percent(50).then(|| Policy {
                consent: Some(consent_rule(random)),
                ..Policy::default()
            }),
        },
        // Before this version, closures did not follow all rules: see `HoldersAskedOnce` in `src/table/version.rs`.
        92..=96 if model.table_version > 0 => closure(model, random),
        97..=98 => Command::EndClosureGrace {
            prefix: prefix(random),
            since: Revision(0),
        },
        _ => Command::SetTableVersion(below(random, 2)),
    }
}

pub fn below(random: &mut RandomNumbers, bound: u64) -> u32 {
    u32::try_from(random.below(bound)).unwrap_or(0)
}

fn prefix(random: &mut RandomNumbers) -> Arc<str> {
    random.pick(PREFIXES).copied().unwrap_or_default().into()
}

/// A claim that does not exist any more.
fn ended_claim(model: &ReferenceModel) -> ClaimRef {
    let unknown = ClaimRef {
        session: SessionId(1),
        seq: Seq(DURABLE_SEQS),
    };
    let ended = model.ended.first();
    ended.map_or(unknown, |ended| ended.summary.claim)
}

fn take(
    profile: &Profile,
    model: &ReferenceModel,
    session: &Session,
    random: &mut RandomNumbers,
) -> Take {
    let known: Vec<&Take> = model.takes().collect();
    if random.percent(25)
        && let Some(known) = random.pick(&known)
    {
        // A resend, the same request again, perhaps through another sidecar, or another request with the same id.
        return Take {
            session: match random.percent(70) {
                true => known.session,
                false => session.id,
            },
            attempt: match random.percent(40) {
                true => known.attempt,
                false => random.next(),
            },
            fingerprint: known.fingerprint ^ u64::from(random.percent(20)),
            ..(*known).clone()
        };
    }
    let id = format!("{:016x}", random.next());
    let id = &id[..1 + usize::try_from(random.below(16)).unwrap_or(0)];
    let claim_id = ClaimId::parse(id).expect("hex digits");
    let acquire = schedule::acquire(profile, model, session, random);
    let owner = match random.percent(20) {
        true => OwnerId::of(&claim_id),
        false => acquire.info.owner,
    };
    // Before this version, minimum holds did not follow all rules: see `MinHoldRules` in `src/table/version.rs`.
    let has_min_hold = model.table_version > 0 && random.percent(35);
    Take {
        session: session.id,
        attempt: random.next(),
        fingerprint: random.next(),
        acquire: Acquire {
            info: ClaimInfo {
                claim_id,
                owner,
                ..acquire.info
            },
            ..acquire
        },
        ttl_ms: 1_000 * (1 + below(random, 60)),
        min_hold_ms: u32::from(has_min_hold) * 30_000,
        hold_max_ms: has_min_hold.then_some(60_000),
    }
}

fn renewal(model: &ReferenceModel, random: &mut RandomNumbers) -> LeaseRenewal {
    let leases: Vec<_> = model.leases().collect();
    let lease = random.pick(&leases);
    let number = lease.map_or(0, |(_, lease)| lease.number);
    LeaseRenewal {
        claim: match lease {
            Some((claim, _)) if random.percent(95) => claim.name,
            _ => random
                .pick(&model.pending)
                .map_or(ended_claim(model), |pending| pending.name),
        },
        ttl_ms: 1_000 * below(random, 60),
        based_on: RenewalNumber(number.saturating_sub(u64::from(random.percent(40)))),
        value: random.percent(20).then(|| "renewed".into()),
        is_last: random.percent(10),
        requested_ttl_ms: random.percent(50).then(|| 1_000 * (1 + below(random, 60))),
        is_confirmation: random.percent(50),
    }
}

fn release(model: &ReferenceModel, random: &mut RandomNumbers) -> DurableRelease {
    let known: Vec<&Take> = model.takes().collect();
    let (id, attempt) = match random.pick(&known).filter(|_| random.percent(95)) {
        Some(take) => (take.id().clone(), take.attempt),
        None => (ClaimId::parse("unknown").expect("letters"), 0),
    };
    let attempt = attempt ^ u64::from(random.percent(20));
    let causes = [
        EndCause::Released,
        EndCause::Cancelled,
        EndCause::StreamClosed,
    ];
    DurableRelease {
        team: Team::default(),
        id,
        attempt: random.percent(40).then_some(attempt),
        cause: causes[usize::try_from(random.below(3)).unwrap_or(0)],
        is_unused: random.percent(25),
        checked_claim: None,
    }
}

/// Only claims that hold have a timer. It may name a renewal that is not the last one any more.
fn expiry(model: &ReferenceModel, random: &mut RandomNumbers) -> Option<(ClaimRef, RenewalNumber)> {
    let holding = model.leases().filter(|(claim, _)| !claim.waits());
    let holding: Vec<_> = holding.collect();
    let (claim, lease) = random.pick(&holding)?;
    let is_late = random.percent(25);
    let number = lease.number.saturating_sub(u64::from(is_late));
    Some((claim.name, RenewalNumber(number)))
}

fn vote(model: &ReferenceModel, random: &mut RandomNumbers) -> ConsentVote {
    let pending = random.pick(&model.pending);
    let claim_id = pending.map(|pending| pending.summary().info.claim_id);
    let identity = random.pick(&IDENTITIES).copied().unwrap_or_default();
    ConsentVote {
        claim_id: claim_id.unwrap_or_else(|| ClaimId::parse("abc~0").expect("a valid id")),
        identity: identity.into(),
        approves: random.percent(85),
        reason: "no backup".into(),
    }
}

fn consent_rule(random: &mut RandomNumbers) -> ConsentRule {
    let validators = ["pod", "ops/*", "checker"].map(Arc::from);
    ConsentRule {
        validators: validators.into(),
        needed: 1 + below(random, 2),
        within_ms: 60_000,
    }
}

/// Closes or opens a prefix, or ends the grace of a closure.
fn closure(model: &ReferenceModel, random: &mut RandomNumbers) -> Command {
    match random.pick(&model.closures) {
        Some((prefix, closure)) if random.percent(40) => Command::EndClosureGrace {
            prefix: prefix.clone(),
            since: closure.since,
        },
        Some((prefix, _)) if random.percent(75) => Command::SetClosure {
            prefix: prefix.clone(),
            closure: None,
        },
        _ => {
            let (prefix, grace_ms) = (prefix(random), 1_000 * below(random, 5));
            let closure = Some(Closure {
                reason: "index rebuild".into(),
                operator: "ann".into(),
                grace_ms,
                revokes: random.percent(60),
                forces: grace_ms < 2_000,
                reopens: random.percent(20),
                since: Revision(0),
                is_revoking: false,
            });
            Command::SetClosure { prefix, closure }
        }
    }
}
