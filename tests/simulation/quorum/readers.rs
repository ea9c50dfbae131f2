//! Operators and resources make linearizable reads at nodes. No answer may show a holder that another one had followed before
//! the read began, or call its token current. Unlike the answers of sidecars, these are right with any clocks.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use sidelock::queries::AnyOutput;
use sidelock::queries::locks::GetLock;
use sidelock::queries::token::VerifyToken;
use sidelock::table::claim::Mode;
use sidelock::table::id::{LockName, Token};

use crate::apps::Interest;
use crate::node::lock;
use crate::random_claims::LOCKS;
use crate::world::{PODS, World};

#[derive(Default)]
pub struct Readers {
    /// Answers of nodes that are not checked yet.
    from_nodes: Arc<Mutex<Vec<NodeAnswer>>>,
}

/// The number is the index of the last entry that the node had applied.
type NodeAnswer = (Expectation, u64, Vec<AnyOutput>);

/// What was acknowledged before a read began.
#[derive(Debug, Clone)]
struct Expectation {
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

impl World {
    /// Reads a random lock, at a random node or sidecar.
    pub fn read_lock(&mut self) {
        if self.rng.random_ratio(1, 3) {
            let node = self.rng.random_range(0..self.nodes.len());
            self.read_at_node(node);
        } else {
            let pod = self.rng.random_range(0..PODS);
            self.start_reader(pod, Interest::Anything);
        }
    }

    fn expectation(&mut self) -> Expectation {
        let lock = LockName::parse(LOCKS[self.rng.random_range(0..LOCKS.len())]).expect("a name");
        let lock = self.pods[0].config.name_prefix.add(&lock).expect("a name");
        let exclusive = self
            .model
            .on_lock(&lock)
            .filter(|(_, it)| it.mode_on(&lock) == Some(Mode::Exclusive));
        let mut tokens: Vec<_> = exclusive.filter_map(|(_, it)| it.token_on(&lock)).collect();
        tokens.sort_unstable();
        let (newest_token, former_token) = (tokens.pop(), tokens.pop());
        let applied = self.nodes.iter().map(|node| node.table(|_, index| index));
        Expectation {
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
            if reader.resolve_delegations(names, None).await.is_ok() {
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

    /// Checks the answers that have come since the last step.
    pub fn check_reads(&mut self) {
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
}
