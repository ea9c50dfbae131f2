//! Sentences that explain to people why a lock is held, closed or free, and why a claim waits.

use std::time::Duration;

use super::claim_name::name_of;
use super::history::HistoryItemBody;
use super::lease::describe_lease;
use sidelock_config::duration::HumanDuration;
use sidelock_table::claim::WaitEdge;
use sidelock_table::id::{ClaimId, Revision};
use sidelock_table::views::diagnostics::{HolderDetails, LockExplanation, WaiterDetails};
use sidelock_table::views::wait_chain::CHAIN_EDGES_MAX;

/// Number of claims or locks that a sentence names. The others are only counted.
const NAMED_MAX: usize = 3;

/// Describes the state of a lock, its wait queue, and the waits that keep it so.
pub fn describe_lock(view: &LockExplanation) -> String {
    let mut clauses = vec![describe_state(view)];
    clauses.extend(view.chain.iter().map(describe_link));
    if view.has_hidden_chain {
        let last = view.chain.last().map(|it| name_of(&it.blocker.info));
        let first = if view.holders.is_empty() {
            "the next claim"
        } else {
            "a holder"
        };
        let name = last.as_deref().unwrap_or(first);
        clauses.push(format!(
            "{name} itself waits for a lock that you may not see"
        ));
    }
    if let Some(last) = view.chain.get(CHAIN_EDGES_MAX - 1) {
        clauses.push(format!("the chain may go on: ask about {}", last.lock));
    }
    clauses.join("; ")
}

fn describe_link(edge: &WaitEdge) -> String {
    let (waiter, lock) = (name_of(&edge.waiter.info), &edge.lock);
    let (blocker, sidecar) = (name_of(&edge.blocker.info), &edge.blocker.identity);
    let relation = if edge.blocker_holds {
        "held by"
    } else {
        "behind"
    };
    format!("{waiter} itself waits for {lock}, {relation} {blocker} on {sidecar}")
}

fn describe_state(view: &LockExplanation) -> String {
    let queue = describe_queue(view);
    if !view.holders.is_empty() {
        let count = usize::try_from(view.holder_count).unwrap_or(usize::MAX);
        let holders = join_truncated(view.holders.iter().map(describe_holder), count);
        return format!("held by {holders}; {queue}");
    }
    if let Some(delay_ms) = view.lock_delay_ms {
        let delay = HumanDuration(Duration::from_millis(delay_ms.into()));
        return format!("closed for a lock-delay of {delay} after its holder died; {queue}");
    }
    match view.history.first() {
        None if view.dropped_up_to == Revision(0) => format!("free, without history; {queue}"),
        None => format!("free; {queue}; its records may have been dropped"),
        Some(last) => {
            let label = match last.revision > view.dropped_up_to {
                true => "last",
                false => "later records may have been dropped; last kept",
            };
            let last = HistoryItemBody::from(last).summary_of(&name_of(&last.record.info));
            format!("free; {queue}; {label}: {last}")
        }
    }
}

fn describe_queue(view: &LockExplanation) -> String {
    let Some(next) = view.queue.first().filter(|_| view.waiter_count > 0) else {
        return match view.holders.iter().any(|it| it.is_delegated) {
            true => "nobody waits at the cluster".to_owned(),
            false => "nobody waits".to_owned(),
        };
    };
    let waiters = match view.waiter_count {
        1 => "1 claim waits".to_owned(),
        count => format!("{count} claims wait"),
    };
    let (claim, sidecar) = (name_of(&next.waiter.info), &next.waiter.identity);
    format!("{waiters}, next is {claim} on {sidecar}")
}

fn describe_holder(details: &HolderDetails) -> String {
    let sidecar = &details.holder.identity;
    let duration = HumanDuration(details.held_for);
    let holder = match (details.is_delegated, &details.local_holder) {
        (false, _) => format!(
            "{} on {sidecar} for {duration}",
            name_of(&details.holder.info)
        ),
        (true, None) => {
            format!("the sidecar {sidecar}, which has had the delegation for {duration}")
        }
        (true, Some(user)) => format!(
            "{} on {sidecar}, which has had the delegation for {duration}",
            name_of(&user.info)
        ),
    };
    let view = &details.holder;
    let lease = describe_lease(view.claim.is_durable(), view.lease_left_ms.map(u64::from));
    let remarks = lease
        .as_deref()
        .into_iter()
        .chain(view.break_requested.then_some("break requested"));
    remarks.fold(holder, |text, remark| format!("{text} ({remark})"))
}

/// Describes what a claim in the lock's wait queue waits for.
pub fn describe_waiter(view: &LockExplanation, waiter: &WaiterDetails) -> String {
    let other_locks = describe_other_locks(waiter);
    if waiter.blocker_count == 0 {
        return match (view.lock_delay_ms, other_locks) {
            (Some(_), _) => "waits until the lock-delay is over".to_owned(),
            (None, Some(locks)) => format!("could have this lock, but also waits for {locks}"),
            (None, None) if waiter.is_try => {
                "waits until a sidecar has reported whether it uses its delegation".to_owned()
            }
            (None, None) => "is next".to_owned(),
        };
    }
    let is_holder = |id: &&ClaimId| {
        view.holders.iter().any(|details| {
            let user = details
                .local_holder
                .as_ref()
                .map(|user| &user.info.claim_id);
            details.holder.info.claim_id == **id || user == Some(*id)
        })
    };
    let holder_count = waiter.blockers.iter().filter(is_holder).count();
    let blocker_count = usize::try_from(waiter.blocker_count).unwrap_or(usize::MAX);
    let blockers = waiter.blockers.iter().map(|id| blocker_name(view, id));
    let blockers = join_truncated(blockers, blocker_count);
    let relation = match (holder_count, blocker_count) {
        (0, 1) => "which waits before it",
        (0, _) => "which wait before it",
        (holders, blockers) if holders < blockers => "which hold the lock or wait before it",
        (1, _) => "which holds the lock",
        _ => "which hold the lock",
    };
    let mut text = format!("waits for {blockers}, {relation}");
    if waiter.is_try {
        text.push_str(", and gives up if the lock is in use");
    }
    if let Some(locks) = other_locks {
        text.push_str("; also for ");
        text.push_str(&locks);
    }
    text
}

/// Only the id, if claims of several sidecars have it.
fn blocker_name(view: &LockExplanation, id: &ClaimId) -> String {
    let holders = view
        .holders
        .iter()
        .map(|details| match &details.local_holder {
            Some(user) => &user.info,
            None => &details.holder.info,
        });
    let waiters = view.queue.iter().map(|details| &details.waiter.info);
    let mut found = holders.chain(waiters).filter(|info| info.claim_id == *id);
    match (found.next(), found.next()) {
        (Some(info), None) => name_of(info),
        _ => id.to_string(),
    }
}

/// The other locks of a claim that are not free either; `None` if there are none.
fn describe_other_locks(waiter: &WaiterDetails) -> Option<String> {
    let count = waiter.other_blocked_locks.len();
    let names = waiter.other_blocked_locks.iter().map(ToString::to_string);
    match (count, waiter.hidden_lock_count) {
        (0, 0) => None,
        (_, 0) => Some(join_truncated(names, count)),
        (0, 1) => Some("a lock that you may not see".to_owned()),
        (0, hidden) => Some(format!("{hidden} locks that you may not see")),
        (_, hidden) => Some(format!(
            "{} and {hidden} that you may not see",
            join_truncated(names, count)
        )),
    }
}

/// Joins the first items and counts the others.
fn join_truncated(items: impl Iterator<Item = String>, count: usize) -> String {
    let named: Vec<String> = items.take(NAMED_MAX).collect();
    let named_count = named.len();
    let named = named.join(", ");
    match count.saturating_sub(named_count) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use sidelock_table::claim::{ClaimInfo, ClaimSummary, Mode};
    use sidelock_table::id::{ClaimRef, LockName, Seq, SessionId, Token};
    use sidelock_table::views::locks::{HolderView, WaiterView};

    const CLAIM: ClaimRef = ClaimRef {
        session: SessionId(1),
        seq: Seq(1),
    };

    fn id(text: &str) -> ClaimId {
        ClaimId::parse(text).expect("a valid id")
    }

    fn lock(text: &str) -> LockName {
        LockName::parse(text).expect("a valid name")
    }

    fn holder(claim: &str, held_ms: u64) -> HolderDetails {
        HolderDetails {
            holder: HolderView {
                claim: CLAIM,
                info: ClaimInfo::new(id(claim)),
                identity: "pod-1".into(),
                mode: Mode::Shared,
                token: Token::new(7).expect("a token"),
                metadata: BTreeMap::new(),
                value: None,
                break_requested: false,
                is_delegated: false,
                lease_left_ms: None,
            },
            held_for: Duration::from_millis(held_ms),
            is_delegated: false,
            local_holder: None,
        }
    }

    fn waiter(blockers: &[&str], blocker_count: u32) -> WaiterDetails {
        WaiterDetails {
            waiter: WaiterView {
                claim: CLAIM,
                info: ClaimInfo::new(id("w")),
                identity: "pod-2".into(),
                mode: Mode::Exclusive,
            },
            blockers: blockers.iter().map(|claim| id(claim)).collect(),
            blocker_count,
            other_blocked_locks: Vec::new(),
            hidden_lock_count: 0,
            is_try: false,
        }
    }

    fn view(holders: Vec<HolderDetails>) -> LockExplanation {
        LockExplanation {
            name: lock("a"),
            holder_count: u32::try_from(holders.len()).expect("a few"),
            holders,
            queue: Vec::new(),
            waiter_count: 0,
            lock_delay_ms: None,
            chain: Vec::new(),
            has_hidden_chain: false,
            dropped_up_to: Revision(0),
            history: Vec::new(),
            unsearched_before: None,
        }
    }

    #[test]
    fn a_lock_whose_records_may_be_dropped_is_not_called_unused() {
        let dropped_up_to = Revision(9);
        let text = describe_lock(&LockExplanation {
            dropped_up_to,
            ..view(Vec::new())
        });
        assert_eq!(
            text,
            "free; nobody waits; its records may have been dropped"
        );
    }

    #[test]
    fn a_sentence_describes_the_lock() {
        let held = |ms| describe_lock(&view(vec![holder("c", ms)]));
        assert_eq!(held(7), "held by c on pod-1 for 7 ms; nobody waits");
        assert_eq!(
            held(61_500),
            "held by c on pod-1 for 1 min 1 s; nobody waits"
        );
        assert_eq!(
            held(7_260_000),
            "held by c on pod-1 for 2 h 1 min; nobody waits"
        );
        let mut many = view(
            ["c", "d", "e", "f"]
                .map(|claim| holder(claim, 2_340))
                .into(),
        );
        many.queue = vec![waiter(&["c"], 4)];
        many.waiter_count = 3;
        assert_eq!(
            describe_lock(&many),
            "held by c on pod-1 for 2.3 s, d on pod-1 for 2.3 s, e on pod-1 for 2.3 s and 1 more; \
             3 claims wait, next is w on pod-2"
        );
        let mut delegated = view(vec![holder("c", 2_000)]);
        delegated.holders[0].is_delegated = true;
        assert_eq!(
            describe_lock(&delegated),
            "held by the sidecar pod-1, which has had the delegation for 2.0 s; nobody waits at the cluster"
        );
        delegated.holders[0].holder.break_requested = true;
        delegated.holders[0].local_holder = Some(ClaimSummary {
            claim: CLAIM,
            info: ClaimInfo::new(id("u")),
            identity: "pod-1".into(),
        });
        assert_eq!(
            describe_lock(&delegated),
            "held by u on pod-1, which has had the delegation for 2.0 s (break requested); \
             nobody waits at the cluster"
        );
        let mut closed = view(Vec::new());
        let free = "free, without history; nobody waits";
        assert_eq!(describe_lock(&closed), free);
        closed.lock_delay_ms = Some(2_000);
        assert_eq!(
            describe_lock(&closed),
            "closed for a lock-delay of 2.0 s after its holder died; nobody waits"
        );
    }

    #[test]
    fn a_sentence_describes_each_waiter() {
        let lock_held = view(["c", "d"].map(|claim| holder(claim, 1)).into());
        let describe =
            |blockers: &[&str], count| describe_waiter(&lock_held, &waiter(blockers, count));
        assert_eq!(describe(&["c"], 1), "waits for c, which holds the lock");
        assert_eq!(
            describe(&["c", "d"], 2),
            "waits for c, d, which hold the lock"
        );
        assert_eq!(describe(&["x"], 1), "waits for x, which waits before it");
        assert_eq!(
            describe(&["c", "d", "x", "y"], 20),
            "waits for c, d, x and 17 more, which hold the lock or wait before it"
        );
        let mut elsewhere = waiter(&[], 0);
        assert_eq!(describe_waiter(&lock_held, &elsewhere), "is next");
        elsewhere.other_blocked_locks = vec![lock("b")];
        assert_eq!(
            describe_waiter(&lock_held, &elsewhere),
            "could have this lock, but also waits for b"
        );
        elsewhere.hidden_lock_count = 2;
        assert_eq!(
            describe_waiter(&lock_held, &elsewhere),
            "could have this lock, but also waits for b and 2 that you may not see"
        );
        elsewhere.other_blocked_locks.clear();
        elsewhere.hidden_lock_count = 1;
        assert_eq!(
            describe_waiter(&lock_held, &elsewhere),
            "could have this lock, but also waits for a lock that you may not see"
        );
        let mut both = waiter(&["c"], 1);
        both.other_blocked_locks = vec![lock("b"), lock("e")];
        both.is_try = true;
        assert_eq!(
            describe_waiter(&lock_held, &both),
            "waits for c, which holds the lock, and gives up if the lock is in use; also for b, e"
        );
    }
}
