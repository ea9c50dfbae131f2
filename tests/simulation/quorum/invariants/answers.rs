//! Every linearizable answer agrees with the [reference model](crate::model) at one moment of its request. A list also states
//! facts about the locks that it leaves out. The check runs at the end, because later responses prove more about that moment.

use std::ops::RangeInclusive;
use std::sync::Arc;

use sidelock::queries::held_locks::HeldLocksView;
use sidelock::queries::held_locks::ListHeldLocks;
use sidelock::queries::locks::{GetLock, ListLocks};
use sidelock::queries::token::VerifyToken;
use sidelock::queries::waits::GetWaits;
use sidelock::queries::{AnyOutput, AnyQuery};
use sidelock::sidecar::service::Page;
use sidelock::table::claim::Mode;
use sidelock::table::durable::key_view::KeyView;
use sidelock::table::id::{LockName, Token};
use sidelock::table::views::diagnostics::WaitGraphView;
use sidelock::table::views::locks::{LockStateFilter, LockView, TokenStatus};

use crate::model::{ClaimNumber, Model, ModelClaim};
use crate::world::STEP_US;

/// What an answer states about one lock.
#[derive(Debug)]
enum Fact {
    Holds(ClaimNumber, Option<Token>),
    HasValue(ClaimNumber, Option<Arc<str>>),
    Waits(ClaimNumber),
    NoHoldersBut(Vec<ClaimNumber>),
    NoWaitersBut(Vec<ClaimNumber>),
    WaitersAtMost(usize),
    Verified(Token, TokenStatus),
}

#[derive(Debug)]
pub struct Answer {
    during: RangeInclusive<u64>,
    #[expect(dead_code, reason = "only the message of a failure shows it")]
    query: Option<AnyQuery>,
    facts: Vec<(LockName, Fact)>,
}

impl Answer {
    /// `visible` has the locks that a list could show.
    pub fn of_query(
        during: RangeInclusive<u64>,
        query: &AnyQuery,
        output: &AnyOutput,
        visible: &[LockName],
    ) -> Self {
        let mut answer = Self {
            during,
            query: Some(query.clone()),
            facts: Vec::new(),
        };
        if let Some((verify, status)) = query.get::<VerifyToken>().zip(output.get::<VerifyToken>())
        {
            answer.add(&verify.name, [Fact::Verified(verify.token, *status)]);
        } else if let Some((list, page)) = query.get::<ListLocks>().zip(output.get::<ListLocks>()) {
            answer.add_page(list, page, visible);
        } else if let Some(list) = output.get::<ListHeldLocks>() {
            answer.add_sorted_list(list, visible);
        } else if let Some(graph) = output.get::<GetWaits>() {
            answer.add_graph(graph, visible);
        } else {
            answer.add_lock(output.get::<GetLock>().expect("apps send no other query"));
        }
        answer
    }

    pub fn of_keys<'a>(
        during: RangeInclusive<u64>,
        keys: impl Iterator<Item = (&'a LockName, &'a KeyView)>,
    ) -> Self {
        let mut answer = Self {
            during,
            query: None,
            facts: Vec::new(),
        };
        for (name, key) in keys {
            let Some(holder) = &key.holder else {
                answer.add(name, [Fact::NoHoldersBut(Vec::new())]);
                continue;
            };
            // The reply names no holder of another kind.
            if let Some(claim) = holder.id.as_ref().and_then(ClaimNumber::of_key) {
                answer.add_holder(name, claim, holder.token, holder.value.clone());
                answer.add(name, [Fact::NoHoldersBut(vec![claim])]);
            }
        }
        answer
    }

    pub fn locks(&self) -> impl Iterator<Item = &LockName> {
        self.facts.iter().map(|(lock, _)| lock)
    }

    pub fn value_count(&self) -> u64 {
        self.facts
            .iter()
            .filter(|(_, it)| matches!(it, Fact::HasValue(_, Some(_))))
            .count() as u64
    }

    pub fn check(&self, model: &Model) -> Result<(), String> {
        let moments = || self.during.clone().step_by(STEP_US as usize);
        let conflicts = |at| {
            self.facts.iter().filter_map(move |(lock, fact)| {
                Some((lock, fact, fact.refuted_by(model, lock, at)?))
            })
        };
        if moments().any(|at| conflicts(at).next().is_none()) {
            return Ok(());
        }
        let best = moments()
            .min_by_key(|at| conflicts(*at).count())
            .expect("a request takes a moment");
        let conflicts: Vec<_> = conflicts(best).collect();
        Err(format!(
            "an answer was true at no moment. Wrong at {best}: {conflicts:?}\n{self:?}"
        ))
    }

    fn add(&mut self, lock: &LockName, facts: impl IntoIterator<Item = Fact>) {
        self.facts
            .extend(facts.into_iter().map(|fact| (lock.clone(), fact)));
    }

    fn add_holder(
        &mut self,
        lock: &LockName,
        claim: ClaimNumber,
        token: Token,
        value: Option<Arc<str>>,
    ) {
        self.add(
            lock,
            [
                Fact::Holds(claim, Some(token)),
                Fact::HasValue(claim, value),
            ],
        );
    }

    fn add_lock(&mut self, view: &LockView) {
        let mut holders = Vec::new();
        for holder in &view.holders {
            if let Some(claim) = ClaimNumber::of(&holder.info) {
                self.add_holder(&view.name, claim, holder.token, holder.value.clone());
                holders.push(claim);
            }
        }
        self.add(&view.name, [Fact::NoHoldersBut(holders)]);
        let waiters = view.queue.iter().filter_map(|it| ClaimNumber::of(&it.info));
        self.add(&view.name, waiters.clone().map(Fact::Waits));
        let count = view.waiter_count as usize;
        self.add(
            &view.name,
            [match view.queue.len() == count {
                true => Fact::NoWaitersBut(waiters.collect()),
                false => Fact::WaitersAtMost(count),
            }],
        );
    }

    fn add_page(&mut self, list: &ListLocks, page: &Page<LockView>, visible: &[LockName]) {
        page.items.iter().for_each(|it| self.add_lock(it));
        for lock in visible {
            let name = lock.as_str();
            let is_covered = name.starts_with(&list.prefix)
                && Some(name) > list.cursor.as_deref()
                && page.next_cursor.as_deref().is_none_or(|last| name <= last);
            if is_covered && page.items.iter().all(|it| it.name != *lock) {
                self.add(
                    lock,
                    [match list.state {
                        Some(LockStateFilter::Contended) => Fact::WaitersAtMost(0),
                        _ => Fact::NoHoldersBut(Vec::new()),
                    }],
                );
            }
        }
    }

    fn add_sorted_list(&mut self, list: &HeldLocksView, visible: &[LockName]) {
        for lock in &list.locks {
            self.add(
                &lock.name,
                ClaimNumber::of(&lock.holder.info).map(|it| Fact::Holds(it, None)),
            );
            self.add(
                &lock.name,
                [Fact::WaitersAtMost(lock.waiter_count as usize)],
            );
        }
        for lock in visible
            .iter()
            .filter(|_| list.total == list.locks.len() as u64)
        {
            let is_free = list.locks.iter().all(|it| it.name != *lock);
            self.add(lock, is_free.then(|| Fact::NoHoldersBut(Vec::new())));
        }
    }

    fn add_graph(&mut self, graph: &WaitGraphView, visible: &[LockName]) {
        for edge in &graph.edges {
            self.add(
                &edge.lock,
                ClaimNumber::of(&edge.waiter.info).map(Fact::Waits),
            );
            let holder = ClaimNumber::of(&edge.blocker.info).filter(|_| edge.blocker_holds);
            self.add(&edge.lock, holder.map(|it| Fact::Holds(it, None)));
        }
        for lock in visible.iter().filter(|_| !graph.truncated) {
            let edges = graph.edges.iter().filter(|it| it.lock == *lock);
            let waiters = edges.filter_map(|it| ClaimNumber::of(&it.waiter.info));
            self.add(lock, [Fact::NoWaitersBut(waiters.collect())]);
        }
    }
}

impl Fact {
    /// A claim because of which the fact cannot be true at this moment.
    fn refuted_by<'m>(&self, model: &'m Model, lock: &LockName, at: u64) -> Option<&'m ModelClaim> {
        let find = |is_wanted: &dyn Fn(&ModelClaim) -> bool| {
            model
                .on_lock(lock)
                .map(|(_, it)| it)
                .find(|it| is_wanted(it))
        };
        let is_absent = |it: &ModelClaim| !it.may_exist(at) || it.mode_on(lock).is_none();
        let exclude = |one: &ModelClaim, other: &ModelClaim| {
            [one, other]
                .iter()
                .any(|it| it.mode_on(lock) == Some(Mode::Exclusive))
        };
        let successor = |claim: &ModelClaim, token: Token| {
            find(&|it| {
                it.granted_at < at
                    && it.is_known(at)
                    && it.token_on(lock) > Some(token)
                    && exclude(claim, it)
            })
        };
        let waiters = || {
            model.on_lock(lock).filter(|(_, waiter)| {
                waiter.must_be_queued(at)
                    && find(&|it| it.must_hold(at) && exclude(waiter, it)).is_some()
            })
        };
        match self {
            Self::Holds(number, token) => {
                let claim = &model[*number];
                let has_other_token =
                    claim.must_hold(at) && token.is_some() && *token != claim.token_on(lock);
                if is_absent(claim) || has_other_token {
                    return Some(claim);
                }
                successor(claim, token.or(claim.token_on(lock))?)
            }
            Self::HasValue(number, value) => {
                Some(&model[*number]).filter(|it| !it.may_have_value(at, value.as_ref()))
            }
            Self::Waits(number) => {
                Some(&model[*number]).filter(|it| is_absent(it) || it.must_hold(at))
            }
            Self::NoHoldersBut(shown) => {
                let mut holders = model.on_lock(lock).filter(|(_, it)| it.must_hold(at));
                holders
                    .find(|(number, _)| !shown.contains(number))
                    .map(|(_, it)| it)
            }
            Self::NoWaitersBut(shown) => waiters()
                .find(|(number, _)| !shown.contains(number))
                .map(|(_, it)| it),
            Self::WaitersAtMost(count) => waiters().nth(*count).map(|(_, it)| it),
            Self::Verified(token, status) => {
                let claim = find(&|it| it.token_on(lock) == Some(*token))?;
                let is_denied = claim.must_hold(at) && !(status.is_held && status.is_current);
                if is_denied || status.is_held && is_absent(claim) {
                    return Some(claim);
                }
                successor(claim, *token).filter(|_| status.is_held || status.is_current)
            }
        }
    }
}
