//! Maps every error of the sidecar to a problem: its code, its text, and the extension members for programs.

use std::borrow::Cow;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::service::{ClaimError, ClaimView, LockContention, Outage, Unavailable};
use sidelock_config::byte_size::HumanBytes;
use sidelock_config::duration::HumanDuration;
use sidelock_platform::memory_budget::BudgetFull;
use sidelock_table::claim::{ClaimSummary, WaitEdge};
use sidelock_table::duration::millis;
use sidelock_table::id::{ClaimId, LockName, OwnerId};
use sidelock_views::lease::describe_lease;
use sidelock_views::problem::{Problem, ProblemCode};
use sidelock_views::waits::{ClaimSummaryBody, WaitEdgeBody, is_complete_cycle};

/// When to try again if nobody knows how long the cause lasts.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// When to try again if a lock is closed for maintenance.
const CLOSED_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The text of a deadlock names this many of its waits.
const DETAIL_EDGES_MAX: usize = 8;

/// What to do if a block asks for a lock that it holds.
const REENTRANT_ADVICE: &str = "the caller itself holds the lock; to take it again in a nested block, give both calls the same mode and the option `reentrant`";

impl From<ClaimError> for Problem {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Held(contention) => {
                let (lock, holder) = (&contention.lock, held_by(&contention));
                let cause = match holder {
                    Some(it) if contention.is_holder_waiting => {
                        format!("is not available: {it} waits ahead of you")
                    }
                    Some(it) => format!("is held by {it}"),
                    None => "is held".to_owned(),
                };
                let advice = contention_advice(
                    &contention,
                    "try again later, or set `wait_ms` to wait for it",
                );
                let detail = format!("lock {lock:?} {cause}; {advice}");
                contention_problem(ProblemCode::LockHeld, detail, &contention)
            }
            ClaimError::WaitTimeout { waited, contention } => {
                let (lock, time) = (&contention.lock, HumanDuration(waited));
                let cause = held_by(&contention)
                    .map_or(String::new(), |it| format!(": it is held by {it}"));
                let advice = contention_advice(&contention, "try again");
                let detail =
                    format!("lock {lock:?} was not granted within {time}{cause}; {advice}");
                contention_problem(ProblemCode::WaitTimeout, detail, &contention)
                    .with_extension("waited_ms", millis(waited))
            }
            ClaimError::LockDelay { lock, delay } => {
                let time = HumanDuration(delay);
                let detail = format!(
                    "lock {lock:?} is closed for {time} after its holder died; try again after that"
                );
                Self::new(ProblemCode::LockDelay, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("lock_delay_ms", millis(delay))
                    .with_retry_after(delay)
            }
            ClaimError::Deadlock(cycle) => deadlock_problem(&cycle),
            ClaimError::SemaphoreLimit { lock, limit } => {
                let detail =
                    format!("semaphore {lock:?} has the limit {limit}; use it in every claim");
                Self::new(ProblemCode::SemaphoreLimit, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("limit", limit)
            }
            ClaimError::QueueFull {
                lock,
                waiters_max,
                policy,
            } => {
                let detail = format!(
                    "{waiters_max} claims already wait for lock {lock:?}, and no more may; try again later"
                );
                Self::new(ProblemCode::QuotaExceeded, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("waiters_max", waiters_max)
                    .with_extension("policy", &*policy)
                    .with_retry_after(RETRY_AFTER)
            }
            ClaimError::ConsentDenied { by, reason } => {
                let detail = format!("{by} has denied the claim: {reason}");
                Self::new(ProblemCode::ConsentDenied, detail)
                    .with_extension("by", &*by)
                    .with_extension("reason", &*reason)
            }
            ClaimError::ConsentTimeout => Self::new(
                ProblemCode::ConsentTimeout,
                "too few validators have agreed in time; ask them, and send a new claim",
            ),
            ClaimError::Closed {
                lock,
                prefix,
                reason,
            } => {
                let detail =
                    format!("lock {lock:?} is closed for maintenance ({reason}); try again later");
                Self::new(ProblemCode::Closed, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("prefix", &*prefix)
                    .with_extension("reason", &*reason)
                    .with_retry_after(CLOSED_RETRY_AFTER)
            }
            ClaimError::TooManyClaims { claims_max, policy } => {
                let detail = format!(
                    "this identity already has {claims_max} live claims under {policy:?}, and its policy allows no more; release some first"
                );
                Self::new(ProblemCode::QuotaExceeded, detail)
                    .with_extension("claims_max", claims_max)
                    .with_extension("policy", &*policy)
                    .with_retry_after(RETRY_AFTER)
            }
            ClaimError::TableFull {
                quota_bytes,
                own_bytes,
                own_claims,
            } => {
                let (quota, own) = (HumanBytes(quota_bytes), HumanBytes(own_bytes));
                let detail = format!(
                    "the cluster's lock table has no room for more of this identity, whose {own_claims} claims use {own} of {quota}; release some, or ask an operator to run `sidelock cluster usage`"
                );
                Self::new(ProblemCode::TableFull, detail)
                    .with_extension("quota_bytes", quota_bytes)
                    .with_extension("used_bytes", own_bytes)
                    .with_retry_after(RETRY_AFTER)
            }
            ClaimError::TooManyConsents { lock, consents_max } => {
                let detail = format!(
                    "{consents_max} claims already await consent, and no more may; try again when some are decided"
                );
                Self::new(ProblemCode::QuotaExceeded, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("consents_max", consents_max)
                    .with_retry_after(RETRY_AFTER)
            }
            ClaimError::LockOrder { lock, held, policy } => {
                let detail = format!(
                    "lock {lock:?} must be taken before {held:?}, which this owner holds; release that lock and take both in order"
                );
                Self::new(ProblemCode::LockOrder, detail)
                    .with_extension("lock", lock.as_str())
                    .with_extension("held", held.as_str())
                    .with_extension("policy", &*policy)
            }
            ClaimError::BeyondPolicy { field, max, policy } => {
                let detail = format!(
                    "`{field}` must be at most {max} under {policy:?}: its policy allows no more"
                );
                Self::invalid(detail).with_extension("policy", &*policy)
            }
            ClaimError::AmbiguousId(clusters) => {
                let detail = format!(
                    "the clusters {} each have a claim with this id; release one at the sidecar that made it, and use a random id for each claim",
                    clusters.join(" and ")
                );
                Self::new(ProblemCode::ClaimConflict, detail)
            }
            ClaimError::Conflict(id) => {
                let detail = format!(
                    "claim id {id} was already used for another request; use a new id for each attempt"
                );
                Self::new(ProblemCode::ClaimConflict, detail)
                    .with_extension("claim_id", id.as_str())
            }
            ClaimError::Ended(view) => {
                let detail = format!(
                    "claim {} has ended; stop the work that needs its locks, and use a new id to claim again",
                    view.claim_id
                );
                claim_state_problem(ProblemCode::ClaimLost, detail, &view)
            }
            ClaimError::NotFound(id) => {
                let detail = format!("this sidecar has no claim {id}; check the claim id");
                Self::new(ProblemCode::NotFound, detail).with_extension("claim_id", id.as_str())
            }
            ClaimError::Jeopardy(view) => {
                let detail = format!(
                    "claim {} may have lost its locks, because the session's safe deadline has passed; \
                     stop the work that needs them, and ask again",
                    view.claim_id
                );
                claim_state_problem(ProblemCode::Jeopardy, detail, &view)
                    .with_retry_after(RETRY_AFTER)
            }
            ClaimError::SpansClusters(clusters) => {
                let places = clusters.iter().map(|(cluster, locks)| {
                    let locks: Vec<&str> = locks.iter().map(LockName::as_str).collect();
                    (cluster.to_string(), json!(locks))
                });
                let detail = "these locks are in different clusters, so no claim can have them together; give their names a common {tag}, which puts them into one cluster";
                Self::new(ProblemCode::SpansClusters, detail)
                    .with_extension("clusters", places.collect::<Map<_, _>>())
            }
            ClaimError::Invalid(detail) => Self::invalid(detail),
            ClaimError::Denied { lock, denial } => {
                let detail = format!("{denial}; ask an operator for one");
                Self::new(ProblemCode::Forbidden, detail).with_extension("lock", lock.as_str())
            }
            ClaimError::Unavailable(unavailable) => unavailable.into(),
        }
    }
}

impl From<Unavailable> for Problem {
    fn from(error: Unavailable) -> Self {
        let (code, detail, retry_after): (_, Cow<'static, str>, _) = match error {
            Unavailable::OutcomeUnknown { cause, claim_id } => {
                return unknown_outcome_problem(*cause, claim_id.as_ref());
            }
            Unavailable::Outage { cause, retry_after } => {
                return outage_problem(&cause).with_retry_after(retry_after);
            }
            Unavailable::MemoryFull(full) => return memory_problem(full),
            Unavailable::Jeopardy { retry_after } => (
                ProblemCode::Jeopardy,
                "the session's safe deadline has passed, and the cluster has not confirmed the session yet; \
                 try again later"
                    .into(),
                Some(retry_after),
            ),
            Unavailable::DelegateUnreachable { retry_after } => (
                ProblemCode::DelegateUnreachable,
                "another sidecar has the lock's delegation and does not answer; try again later"
                    .into(),
                Some(retry_after),
            ),
            Unavailable::SessionLost { retry_after } => (
                ProblemCode::SessionLost,
                "the sidecar's session ended during the request; try again".into(),
                Some(retry_after),
            ),
            // The process that replaces this one will answer.
            Unavailable::Draining => (
                ProblemCode::Draining,
                "this sidecar is stopping; try again with its successor".into(),
                Some(RETRY_AFTER),
            ),
            Unavailable::StateDirStalled => (
                ProblemCode::Overloaded,
                "a write to the sidecar's state directory hangs; try again later".into(),
                Some(RETRY_AFTER),
            ),
            Unavailable::Forbidden(denial) => (
                ProblemCode::Forbidden,
                format!("{denial}; ask an operator for one").into(),
                None,
            ),
            Unavailable::UnusableReply { why } => (
                ProblemCode::Internal,
                format!("the sidecar cannot use the reply of a node: {why}").into(),
                None,
            ),
            Unavailable::Moved { retry_after, .. } => (
                ProblemCode::Closed,
                "the lock is moving to another cluster; try again".into(),
                Some(retry_after),
            ),
            Unavailable::Overloaded { retry_after } => (
                ProblemCode::Overloaded,
                "too many requests wait in this sidecar; try again later".into(),
                Some(retry_after),
            ),
        };
        Self::new(code, detail).with_retry_after(retry_after)
    }
}

fn memory_problem(full: BudgetFull) -> Problem {
    let detail = format!(
        "this sidecar's memory budget of {} has no room: {} use {}; release claims and close connections, or raise its memory limit",
        HumanBytes(full.limit_bytes as u64),
        full.largest_use.description(),
        HumanBytes(full.largest_bytes as u64),
    );
    Problem::new(ProblemCode::Overloaded, detail)
        .with_extension("budget_bytes", full.limit_bytes)
        .with_extension("largest_use", full.largest_use.as_str())
        .with_retry_after(RETRY_AFTER)
}

fn outage_problem(cause: &Outage) -> Problem {
    let detail = match cause {
        Outage::CredentialsRefused { .. } | Outage::LeaderCredentialsRefused { .. } => {
            cause.to_string()
        }
        _ => format!("{cause}, so nothing was changed; try again later"),
    };
    let problem = Problem::new(cause.code(), detail)
        .with_title(cause.kind().title())
        .with_extension("cause", cause.kind().as_str());
    match cause.node() {
        Some(node) => problem.with_extension("node", node),
        None => problem,
    }
}

/// Has the code of its cause, on which clients act. The detail reaches spans and logs, so it does not name the claim.
fn unknown_outcome_problem(cause: Unavailable, claim_id: Option<&ClaimId>) -> Problem {
    let detail = format!(
        "{cause}, and the outcome of the request is unknown; the sidecar gives back a lock that it may have taken; try again later"
    );
    let problem = Problem::from(cause)
        .with_detail(detail)
        .with_extension("outcome", "unknown");
    match claim_id {
        Some(id) => problem.with_extension("claim_id", id.as_str()),
        None => problem,
    }
}

fn deadlock_problem(cycle: &[WaitEdge]) -> Problem {
    let is_complete = is_complete_cycle(cycle);
    let claims = match is_complete {
        true => format!("{} claims", cycle.len()),
        false => format!("more than {} claims", cycle.len()),
    };
    let mut detail = match cycle {
        [edge] if is_complete && edge.blocker_holds => {
            format!("the claim would wait forever: {REENTRANT_ADVICE}")
        }
        _ => format!(
            "{claims} would wait for each other forever; release all locks that you hold and start over"
        ),
    };
    for edge in cycle.iter().take(DETAIL_EDGES_MAX) {
        let (waiter, blocker) = (party(&edge.waiter), party(&edge.blocker));
        let relation = if edge.blocker_holds {
            "held by"
        } else {
            "behind"
        };
        detail += &format!("; {waiter} waits for {:?}, {relation} {blocker}", edge.lock);
    }
    let edges: Value = cycle
        .iter()
        .map(|edge| json!(WaitEdgeBody::from(edge)))
        .collect();
    let problem = Problem::new(ProblemCode::Deadlock, detail).with_extension("cycle", edges);
    match is_complete {
        true => problem,
        false => problem.with_extension("truncated", true),
    }
}

fn party(claim: &ClaimSummary) -> String {
    match claim.info.app.as_ref().filter(|app| !app.is_anonymous()) {
        Some(app) => format!("{app} on {}", claim.identity),
        None => format!("{} on {}", claim.info.owner, claim.identity),
    }
}

/// Names the holder by the owner that its app has stated, and by its program.
fn held_by(contention: &LockContention) -> Option<String> {
    let holder = contention.holder.as_deref()?;
    let info = &holder.info;
    let is_stated = !info.owner.is_implicit() && info.owner != OwnerId::of(&info.claim_id);
    let names_app = info.app.as_ref().is_some_and(|app| !app.is_anonymous());
    let name = match is_stated && names_app {
        true => format!("{} ({})", info.owner, party(holder)),
        false => party(holder),
    };
    Some(
        match describe_lease(holder.claim.is_durable(), contention.lease_left.map(millis)) {
            Some(lease) => format!("{name} ({lease})"),
            None => name,
        },
    )
}

fn contention_advice(contention: &LockContention, otherwise: &'static str) -> &'static str {
    match contention.is_own_lock {
        true => REENTRANT_ADVICE,
        false => otherwise,
    }
}

fn contention_problem(code: ProblemCode, detail: String, contention: &LockContention) -> Problem {
    let problem = Problem::new(code, detail)
        .with_extension("lock", contention.lock.as_str())
        .with_extension("queue_length", contention.waiters)
        .with_retry_after(contention.retry_after);
    let problem = match &contention.policy {
        Some(policy) => problem.with_extension(
            "policy",
            json!({ "prefix": policy.prefix, "description": policy.description, "owner": policy.owner }),
        ),
        None => problem,
    };
    let Some(holder) = contention.holder.as_deref() else {
        return problem;
    };
    let mut body = json!(ClaimSummaryBody::from(holder));
    if holder.claim.is_durable() {
        body["durable"] = true.into();
    }
    if contention.is_holder_waiting {
        body["waiting"] = true.into();
    }
    if let Some(left) = contention.lease_left {
        body["expires_in_ms"] = millis(left).into();
    }
    problem.with_extension("holder", body)
}

fn claim_state_problem(code: ProblemCode, detail: String, view: &ClaimView) -> Problem {
    let problem = Problem::new(code, detail)
        .with_extension("claim_id", view.claim_id.as_str())
        .with_extension("state", view.state.as_str());
    match view.reason {
        Some(reason) => problem.with_extension("reason", reason.as_str()),
        None => problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_of_unavailability_has_its_own_code() {
        let retry_after = Duration::from_secs(1);
        let (node, why) = ("n:1".into(), "the node rejects the certificate".into());
        let outage = |cause| Unavailable::Outage { cause, retry_after };
        for (error, code) in [
            (outage(Outage::NoQuorum), "no-quorum"),
            (
                outage(Outage::CoreUnreachable { failure: None }),
                "core-unreachable",
            ),
            (
                outage(Outage::CredentialsRefused { node, why }),
                "credentials-refused",
            ),
            // Not `jeopardy`: the client's own claims are not affected.
            (
                Unavailable::DelegateUnreachable { retry_after },
                "delegate-unreachable",
            ),
            (Unavailable::Jeopardy { retry_after }, "jeopardy"),
        ] {
            assert_eq!(Problem::from(error).code().as_str(), code);
        }
    }

    #[test]
    fn a_refusal_names_the_holder_by_its_stated_owner_and_its_program() {
        use sidelock_table::claim::{AppInfo, ClaimInfo};
        use sidelock_table::id::{ClaimRef, Seq, SessionId};

        let id = ClaimId::parse("c").expect("an id");
        let stated = OwnerId::from_text("billing").expect("an owner");
        let implicit = OwnerId::implicit(&id).expect("an owner");
        for (owner, program, name) in [
            (OwnerId::of(&id), None, "c on pod"),
            (stated.clone(), None, "billing on pod"),
            (OwnerId::of(&id), Some("job.py"), "job.py on pod"),
            (implicit, Some("job.py"), "job.py on pod"),
            (stated, Some("job.py"), "billing (job.py on pod)"),
        ] {
            let app = program.map(|program| AppInfo {
                program: program.into(),
                ..AppInfo::default()
            });
            let holder = ClaimSummary {
                claim: ClaimRef {
                    session: SessionId(1),
                    seq: Seq(1),
                },
                info: ClaimInfo {
                    owner,
                    app: app.map(Into::into),
                    ..ClaimInfo::new(id.clone())
                },
                identity: "pod".into(),
            };
            let contention = LockContention {
                lock: LockName::parse("a").expect("a name"),
                holder: Some(Box::new(holder)),
                waiters: 0,
                retry_after: RETRY_AFTER,
                policy: None,
                blame: None,
                lease_left: None,
                is_own_lock: false,
                is_holder_waiting: false,
            };
            let held = Problem::from(ClaimError::Held(contention.clone()));
            assert_eq!(
                held.detail(),
                format!(
                    "lock \"a\" is held by {name}; try again later, or set `wait_ms` to wait for it"
                )
            );
            let waited = RETRY_AFTER;
            let timeout = Problem::from(ClaimError::WaitTimeout { waited, contention });
            assert!(timeout.detail().contains(&format!("held by {name};")));
        }
    }

    #[test]
    fn details_have_rounded_times() {
        let lock = sidelock_table::id::LockName::parse("a").expect("a name");
        let contention = LockContention {
            lock,
            holder: None,
            waiters: 1,
            retry_after: Duration::from_secs(1),
            policy: None,
            blame: None,
            lease_left: None,
            is_own_lock: false,
            is_holder_waiting: false,
        };
        let waited = Duration::from_nanos(502_140_499);
        let problem = Problem::from(ClaimError::WaitTimeout { waited, contention });
        assert_eq!(
            problem.detail(),
            "lock \"a\" was not granted within 502 ms; try again"
        );
    }
}
