//! Apps and resources make linearizable reads, at sidecars and at nodes. No answer may show a holder that another one had
//! followed before the read began, or call its token current.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::Rng;
use sidelock::sidecar::ids::CallerId;
use sidelock::sidecar::lock_manager::state::Completion;
use sidelock::sidecar::service::{ClaimView, Consistency};
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::durable::view::{DurableStage, DurableView};
use sidelock::table::id::{ClaimId, LockName, Token};
use sidelock::wire::queries::locks::GetLock;
use sidelock::wire::queries::token::VerifyToken;
use sidelock::wire::queries::{AnyOutput, ListedQuery};

use crate::node::lock;
use crate::random_claims::LOCKS;
use crate::world::{PODS, World};

#[derive(Default)]
pub struct Readers {
    /// For each lock, the two greatest exclusive tokens that apps have got: the former one, and the newest one.
    granted: BTreeMap<LockName, [Option<Token>; 2]>,
    /// Reads without an answer, by pod.
    at_sidecars: BTreeMap<(usize, CallerId), Expectation>,
    /// Answers of nodes that are not checked yet.
    from_nodes: Arc<Mutex<Vec<NodeAnswer>>>,
}

/// The number is the index of the last entry that the node had applied.
type NodeAnswer = (Expectation, u64, Vec<AnyOutput>);

/// What was acknowledged before a read began.
#[derive(Debug, Clone)]
struct Expectation {
    began_us: u64,
    lock: LockName,
    /// The token that the read verifies.
    former_token: Option<Token>,
    newest_token: Option<Token>,
    /// The last entry that any node had applied.
    index: u64,
}

impl Expectation {
    fn is_met_by(&self, reply: &AnyOutput) -> bool {
        if let Some(status) = reply.get::<VerifyToken>() {
            return !status.is_current && !status.is_held;
        }
        let view = reply.get::<GetLock>().expect("the apps send two queries");
        let mut holders = view.holders.iter();
        holders.all(|holder| Some(holder.token) >= self.newest_token)
    }
}

impl Readers {
    pub fn record_grants(
        &mut self,
        new: &[(usize, ClaimView)],
        durable: &BTreeMap<ClaimId, DurableView>,
    ) {
        for (_, view) in new {
            self.record_tokens(&view.locks, &view.tokens);
        }
        for view in durable.values() {
            if let DurableStage::Holding { tokens, .. } = &view.stage {
                self.record_tokens(&view.locks, tokens);
            }
        }
    }

    fn record_tokens(&mut self, locks: &[LockRequest], tokens: &[Token]) {
        let granted = locks.iter().zip(tokens);
        for (request, token) in granted.filter(|(it, _)| it.mode == Mode::Exclusive) {
            let known = self.granted.entry(request.name.clone()).or_default();
            if Some(*token) > known[1] {
                *known = [known[1], Some(*token)];
            }
        }
    }

    /// The next process of the sidecar uses the same caller ids.
    pub fn forget_reads_at(&mut self, pod: usize) {
        self.at_sidecars.retain(|(at, _), _| *at != pod);
    }
}

impl World {
    /// Reads a random lock, at a random node or sidecar.
    pub fn read_lock(&mut self) {
        if self.rng.random_bool(0.5) {
            let node = self.rng.random_range(0..self.nodes.len());
            self.read_at_node(node);
        } else {
            let pod = self.rng.random_range(0..PODS);
            self.read_at_sidecar(pod);
        }
    }

    fn expectation(&mut self) -> Expectation {
        let lock = LockName::parse(LOCKS[self.rng.random_range(0..LOCKS.len())]).expect("a name");
        let granted = self.readers.granted.get(&lock);
        let [former_token, newest_token] = granted.copied().unwrap_or_default();
        let applied = self.nodes.iter().map(|node| node.table(|_, index| index));
        Expectation {
            began_us: self.now_us,
            lock,
            former_token,
            newest_token,
            index: applied.max().flatten().unwrap_or(0),
        }
    }

    /// Reads as the node's HTTP API does.
    pub fn read_at_node(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running().cloned() else {
            return;
        };
        let is_deposed = self.nodes[node].serves() && self.has_later_leader(node);
        self.coverage
            .add("reads_at_deposed_leaders", u64::from(is_deposed));
        let (expected, answers) = (self.expectation(), Arc::clone(&self.readers.from_nodes));
        self.nodes[node].spawn_request(async move |group| {
            let (reader, name) = (running.table.reader(), &expected.lock);
            if reader.ensure_linearizable().await.is_err() {
                return;
            }
            let index = group.applied_table().read(|_, index| index);
            let mut replies = Vec::new();
            let names = std::slice::from_ref(name);
            if reader.resolve_delegations(names).await.is_ok() {
                let verify = |token| reader.read(|table| table.verify_token(name, token));
                replies.extend(
                    expected
                        .former_token
                        .map(verify)
                        .map(AnyOutput::new::<VerifyToken>),
                );
                replies.push(AnyOutput::new::<GetLock>(
                    reader.read(|table| table.lock_view(name)),
                ));
            }
            lock(&answers).push((expected, index, replies));
        });
    }

    fn has_later_leader(&self, node: usize) -> bool {
        let term = |node: usize| Some(self.nodes[node].running()?.group.leadership().borrow().term);
        (0..self.nodes.len()).any(|other| self.nodes[other].serves() && term(other) > term(node))
    }

    fn read_at_sidecar(&mut self, number: usize) {
        // A sidecar reads a delegated lock by itself, which rests on its clock.
        if self.pods[number].paused_until > self.now_us || !self.clocks_in_bounds {
            return;
        }
        let expected = self.expectation();
        let name = expected.lock.clone();
        let request = match expected.former_token.filter(|_| self.rng.random_bool(0.5)) {
            Some(token) => VerifyToken { name, token }.erase(),
            None => GetLock {
                name,
                after: None,
                wait: Duration::ZERO,
            }
            .erase(),
        };
        let pod = &mut self.pods[number];
        let now = pod.clock(self.now_us);
        pod.manager.advance(now);
        let completion = pod.manager.read(now, request, Consistency::Linearizable);
        pod.check_and_save(now);
        match completion {
            Completion::Ready(Ok(result)) => self.check_sidecar_answer(&expected, &result.value),
            Completion::Ready(Err(_unavailable)) => {}
            Completion::Pending(caller) => {
                self.readers.at_sidecars.insert((number, caller), expected);
            }
        }
    }

    /// Checks the answers that have come since the last step.
    pub fn check_reads(&mut self) {
        for pod in 0..PODS {
            for (caller, reply) in std::mem::take(&mut self.pods[pod].read_answers) {
                if let Some(expected) = self.readers.at_sidecars.remove(&(pod, caller)) {
                    self.check_sidecar_answer(&expected, &reply);
                }
            }
        }
        let answers = std::mem::take(&mut *lock(&self.readers.from_nodes));
        for (expected, index, replies) in answers {
            self.coverage.add("reads_at_nodes", 1);
            let is_current = replies.iter().all(|it| expected.is_met_by(it));
            assert!(
                index >= expected.index && is_current,
                "at {}: a stale read at a node: {replies:?} at index {index}, but {expected:?}",
                self.now_us
            );
        }
    }

    fn check_sidecar_answer(&mut self, expected: &Expectation, reply: &AnyOutput) {
        self.coverage.add("reads_at_sidecars", 1);
        assert!(
            expected.is_met_by(reply),
            "at {}: a stale read at a sidecar, begun at {}: {reply:?}, but {expected:?}",
            self.now_us,
            expected.began_us
        );
    }
}
