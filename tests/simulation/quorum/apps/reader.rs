//! An app that makes one linearizable read: of a lock, a token, a page of a list, or the wait-for graph.

use std::task::Poll;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use sidelock::queries::held_locks::ListHeldLocks;
use sidelock::queries::held_locks::SortKey;
use sidelock::queries::locks::{GetLock, ListLocks};
use sidelock::queries::token::VerifyToken;
use sidelock::queries::waits::GetWaits;
use sidelock::queries::{AnyQuery, ListedQuery};
use sidelock::sidecar::lock_manager::state::CallerResponse;
use sidelock::sidecar::service::Consistency;
use sidelock::table::id::LockName;
use sidelock::table::views::locks::LockStateFilter;

use super::call::Call;
use super::context::{App, Context, Interest};
use super::plan::all_locks;
use crate::invariants::answers::Answer;
use crate::invariants::isolation;

/// A reader is mostly interested in one of this many latest grants.
const LATEST_GRANTS: usize = 8;

pub struct Reader {
    /// The event in the coverage.
    name: &'static str,
    query: AnyQuery,
    /// The cluster's names of the locks that the reader's team uses.
    locks: Vec<LockName>,
    call: Call,
}

impl Reader {
    pub fn start(context: &mut Context<'_>, pod: usize, interest: Interest) -> Self {
        let prefix = &context.pods[pod].config.name_prefix;
        let locks: Vec<_> = all_locks().flat_map(|it| prefix.add(&it)).collect();
        let (name, query) = match interest {
            Interest::Lock(name) => ("locks_read", GetLock::now(name).erase()),
            Interest::Token(name, token) => {
                ("tokens_verified", VerifyToken { name, token }.erase())
            }
            Interest::Waiters => query_for_waiters(context, pod),
            Interest::Anything => random_query(context, pod, &locks),
        };
        let call = Call::send(
            context.now_us,
            &mut context.pods[pod],
            CallerResponse::Read,
            |it, now| it.read(now, query.clone(), Consistency::Linearizable),
        );
        Self {
            name,
            query,
            locks,
            call,
        }
    }
}

impl App for Reader {
    fn step(&mut self, context: &mut Context<'_>) -> bool {
        let now = context.now_us;
        let Poll::Ready(response) = self.call.poll(now, context.pods) else {
            return true;
        };
        if let Some(CallerResponse::Read(Ok(read))) = response {
            assert!(read.linearizable, "at {now}: {read:?}");
            let answer = Answer::of_query(
                self.call.sent_at..=now,
                &self.query,
                &read.value,
                &self.locks,
            );
            let checked =
                isolation::check_answer(&context.pods[self.call.pod].config.name_prefix, &answer);
            checked.unwrap_or_else(|broken| panic!("at {now}: {broken}"));
            context.answers.push(answer);
            context.count("reads_at_sidecars", true);
            context.count(self.name, true);
        }
        false
    }
}

fn query_for_waiters(context: &mut Context<'_>, pod: usize) -> (&'static str, AnyQuery) {
    let list = ListLocks {
        prefix: context.pods[pod].team().to_string(),
        state: Some(LockStateFilter::Contended),
        limit: 100,
        ..ListLocks::default()
    };
    match context.rng.random_bool(0.5) {
        true => ("list_pages", list.erase()),
        false => ("wait_graphs", GetWaits::with_local_waiters().erase()),
    }
}

fn random_query(
    context: &mut Context<'_>,
    pod: usize,
    locks: &[LockName],
) -> (&'static str, AnyQuery) {
    let rng = &mut *context.rng;
    let any_lock = locks.choose(rng).expect("there are locks").clone();
    let grants = context
        .model
        .latest_grants()
        .filter(|(name, _)| locks.contains(name));
    let grant = grants
        .take(LATEST_GRANTS)
        .choose(rng)
        .map(|(name, token)| (name.clone(), token));
    let limit = [1, 3, 100, 100][rng.random_range(0..4)];
    match (rng.random_range(0..16), grant) {
        (0..3, Some((name, token))) => ("tokens_verified", VerifyToken { name, token }.erase()),
        (3..6, Some((name, _))) => ("locks_read", GetLock::now(name).erase()),
        (0..7, _) => ("locks_read", GetLock::now(any_lock).erase()),
        (7..9, _) => ("wait_graphs", GetWaits::with_local_waiters().erase()),
        (9, _) => {
            let sort = [SortKey::Age, SortKey::Waiters, SortKey::Name][rng.random_range(0..3)];
            (
                "sorted_lists",
                ListHeldLocks::new(String::new(), sort, rng.random(), limit).erase(),
            )
        }
        _ => {
            let states = [
                None,
                Some(LockStateFilter::Held),
                Some(LockStateFilter::Contended),
                Some(LockStateFilter::Contended),
            ];
            let list = ListLocks {
                prefix: context.pods[pod].team().to_string(),
                state: states[rng.random_range(0..states.len())],
                limit: limit as usize,
                cursor: rng.random_ratio(1, 3).then(|| any_lock.to_string()),
                last: None,
            };
            ("list_pages", list.erase())
        }
    }
}
