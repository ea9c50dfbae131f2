//! Decides whether the guarantee covers a combination of causes: a majority of the nodes reach each other and sync within 2 s,
//! and the sidecars reach one of them.

use sidelock_testkit::faults::cause::{Cause, DiskCall, Role, delay_of};

const MAJORITIES: [[Role; 2]; 3] = [
    [Role::Leader, Role::Follower],
    [Role::Leader, Role::OtherFollower],
    [Role::Follower, Role::OtherFollower],
];
const SYNC_MAX_MS: u64 = 2_000;
/// An election needs several syncs in a row, which together must fit into a lease. These are the limits of docs/safety.md
/// for the slower and the faster disk of a quorum.
const SYNC_MAX_WITH_ELECTION_MS: (u64, u64) = (1_000, 600);

pub fn holds(causes: &[Cause], has_leader_changed: bool) -> bool {
    let (slower_max_ms, faster_max_ms) = match has_leader_changed {
        true => SYNC_MAX_WITH_ELECTION_MS,
        false => (SYNC_MAX_MS, SYNC_MAX_MS),
    };
    let works = |node| is_running(causes, node) && disk_ms(causes, node) <= slower_max_ms;
    MAJORITIES.into_iter().any(|[one, other]| {
        let is_in_reach = |node| reach_each_other(causes, Role::Clients, node);
        works(one)
            && works(other)
            && disk_ms(causes, one).min(disk_ms(causes, other)) <= faster_max_ms
            && reach_each_other(causes, one, other)
            && (is_in_reach(one) || is_in_reach(other))
    })
}

fn is_running(causes: &[Cause], node: Role) -> bool {
    !causes.contains(&Cause::Kill(node)) && !causes.contains(&Cause::Restart(node))
}

fn disk_ms(causes: &[Cause], node: Role) -> u64 {
    let calls = [DiskCall::Write, DiskCall::Sync].into_iter();
    calls.map(|call| delay_of(causes, node, call).max_ms).sum()
}

fn reach_each_other(causes: &[Cause], one: Role, other: Role) -> bool {
    !causes.iter().any(|cause| match cause {
        Cause::OneWay(from, to, _) | Cause::Between(from, to, _) => [(one, other), (other, one)]
            .iter()
            .any(|(a, b)| from.contains(a) && to.contains(b)),
        // Certificates are not valid yet for such a host, so it cannot open new connections.
        Cause::Clock(roles, by) => *by < 0 && (roles.contains(&one) || roles.contains(&other)),
        _ => false,
    })
}
