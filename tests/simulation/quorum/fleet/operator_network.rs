//! Requests of operators to the clusters. They can be lost, and arrive long after the operator has given up.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use sidelock::table::command::Command;
use sidelock::table::fleet::command::{FleetCommand, FleetError, FleetReply};
use sidelock::table::reply::Reply;
use sidelock::views::fleet::body::FleetBody;
use tokio::sync::oneshot;

use crate::world::World;

/// After this time without a reply, a request is sent again.
const RETRY_AFTER_US: u64 = 2_000_000;
/// An operator gives up after this many attempts.
const ATTEMPTS: u32 = 15;

/// The reply of a cluster, and its state right after it.
pub type Answer = (Result<FleetReply, FleetError>, FleetBody);

#[derive(Clone, Default)]
pub struct OperatorNetwork {
    now_us: Rc<Cell<u64>>,
    sent: Rc<RefCell<Vec<Request>>>,
    /// How often a node has refused an operator the handover of another move.
    pub refused_handovers: Rc<Cell<u64>>,
}

pub struct Request {
    pub cluster: usize,
    command: FleetCommand,
    reply: oneshot::Sender<Answer>,
}

impl OperatorNetwork {
    pub fn set_time(&self, now_us: u64) {
        self.now_us.set(now_us);
    }

    /// The requests that were sent since the last call.
    pub fn take(&self) -> Vec<Request> {
        self.sent.take()
    }

    /// Asks a cluster until it answers.
    pub async fn ask(&self, cluster: usize, command: &FleetCommand) -> Option<Answer> {
        for _ in 0..ATTEMPTS {
            let (reply, mut receiver) = oneshot::channel();
            let command = command.clone();
            self.sent.borrow_mut().push(Request {
                cluster,
                command,
                reply,
            });
            let deadline = self.now_us.get() + RETRY_AFTER_US;
            let answer = poll_fn(|context| match Pin::new(&mut receiver).poll(context) {
                Poll::Ready(answer) => Poll::Ready(answer.ok()),
                Poll::Pending if self.now_us.get() >= deadline => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            });
            match answer.await {
                Some(answer) => return Some(answer),
                None => self.pause(100_000).await,
            }
        }
        None
    }

    pub async fn pause(&self, duration_us: u64) {
        let end = self.now_us.get() + duration_us;
        poll_fn(|_| match self.now_us.get() >= end {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }
}

impl Request {
    /// Hands the request to the leader. Without one, it is lost.
    pub fn deliver(self, world: &World) {
        let Some(leader) = world.nodes.iter().find(|node| node.serves()) else {
            return;
        };
        leader.spawn_request(async move |group| {
            let command = Command::Fleet(Box::new(self.command));
            let replies = group.propose(vec![command]).await;
            let Some(Reply::Fleet(reply)) = replies.ok().and_then(|it| it.into_iter().next())
            else {
                return;
            };
            let table = group.applied_table();
            let body = FleetBody {
                cluster_id: group.cluster_id().to_owned(),
                ..table.read(|table, _| FleetBody::from_table(table))
            };
            // The operator may have left.
            self.reply.send((reply, body)).ok();
        });
    }
}
