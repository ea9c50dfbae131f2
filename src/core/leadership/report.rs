//! What a member reports when it is polled, and its encoding.

use std::collections::BTreeMap;
use std::time::Duration;

use super::delays::Delay;
use sidelock_table::duration::millis_u32;
use sidelock_wire::v1;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// False for a node that has just started, whose delays are all zero.
    pub is_measured: bool,
    pub disk: Delay,
    pub is_disk_hung: bool,
    /// The delay of its calls to each other member, by Raft id.
    pub links: BTreeMap<u64, Delay>,
    /// Whether it would serve as the leader.
    pub can_lead: bool,
    pub prefers_leading: bool,
    /// Whether it has given the leadership away a short while ago, because it was slow.
    pub has_handed_over: bool,
}

impl MemberReport {
    /// `state` has the parts of the reply that the policy does not need.
    pub fn to_proto(&self, state: v1::MemberState) -> v1::HealthReply {
        let links = self.links.iter().map(|(to, delay)| v1::LinkHealth {
            to: *to,
            delay: Some(delay_to_proto(*delay)),
        });
        v1::HealthReply {
            disk: Some(delay_to_proto(self.disk)),
            links: links.collect(),
            can_lead: self.can_lead,
            has_handed_over: self.has_handed_over,
            state: Some(v1::MemberState {
                prefers_leading: self.prefers_leading,
                is_disk_hung: self.is_disk_hung,
                ..state
            }),
        }
    }

    pub fn from_proto(reply: &v1::HealthReply) -> Self {
        let (links, state) = (reply.links.iter(), reply.state.as_ref());
        let links = links.map(|it| (it.to, delay_from_proto(it.delay)));
        Self {
            is_measured: reply.disk.is_some(),
            disk: delay_from_proto(reply.disk),
            is_disk_hung: state.is_some_and(|it| it.is_disk_hung),
            links: links.collect(),
            can_lead: reply.can_lead,
            prefers_leading: state.is_some_and(|it| it.prefers_leading),
            has_handed_over: reply.has_handed_over,
        }
    }
}

fn delay_to_proto(delay: Delay) -> v1::MeasuredDelay {
    v1::MeasuredDelay {
        low_ms: millis_u32(delay.low),
        high_ms: millis_u32(delay.high),
    }
}

fn delay_from_proto(delay: Option<v1::MeasuredDelay>) -> Delay {
    let delay = delay.unwrap_or_default();
    Delay {
        low: Duration::from_millis(delay.low_ms.into()),
        high: Duration::from_millis(delay.high_ms.into()),
    }
}
