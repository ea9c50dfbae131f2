//! The table of gray failures, and what Sidelock must do in each.

use super::cause::Cause::{self, Between, Clock, FullLog, Kill, OneWay, Restart, Slow};
use super::cause::DiskCall::{Sync, Write};
use super::cause::Filter::{BlackHole, BlockPorts, Drop, Flap, Lose, Reset};
use super::cause::Role::{Clients, Follower, Leader, OtherFollower};
use super::cause::{Delay, Roles};
use Leadership::{HandsOver, MayChange, Stays};
use Needs::{Both, Neither, Nodes, Sidecars};

#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub name: &'static str,
    pub causes: &'static [Cause],
    /// The longest time without a grant, in seconds.
    pub pause_max: u64,
    pub leadership: Leadership,
    pub needs: Needs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    /// No election takes place.
    Stays,
    /// Another node takes over while the fault lasts, and stays the leader.
    HandsOver,
    MayChange,
}

/// Which processes must be newer than release 60998d2, for holders to keep their locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Neither,
    Nodes,
    Sidecars,
    Both,
}

const LEADER: Roles = &[Leader];
const FOLLOWER: Roles = &[Follower];
const FOLLOWERS: Roles = &[Follower, OtherFollower];
const NODES: Roles = &[Leader, Follower, OtherFollower];
const CLIENTS: Roles = &[Clients];
const OTHERS: Roles = &[Follower, OtherFollower, Clients];
const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

const fn syncs(roles: Roles, ms: u64) -> Cause {
    Slow(roles, Sync, Delay::of(ms))
}

/// The restarts give the processes something to log.
const fn full_logs(roles: Roles) -> [Cause; 3] {
    [FullLog(roles), Restart(Follower), Restart(OtherFollower)]
}

const fn row(
    name: &'static str,
    causes: &'static [Cause],
    pause_max: u64,
    leadership: Leadership,
    needs: Needs,
) -> Row {
    Row {
        name,
        causes,
        pause_max,
        leadership,
        needs,
    }
}

/// The guarantee covers each row alone: a majority reach each other and sync within 2 s, and sidecars reach one of them.
#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    row("leader-out-of-reach",     &[Between(CLIENTS, LEADER, Drop)],                   3, MayChange, Both),
    row("only-follower-in-reach",  &[Between(CLIENTS, &[Leader, OtherFollower], Drop)], 3, MayChange, Both),
    row("only-leader-in-reach",    &[Between(CLIENTS, FOLLOWERS, Drop)],                3, Stays,     Neither),
    row("leader-port-blocked",     &[OneWay(OTHERS, LEADER, BlockPorts)],               8, HandsOver, Nodes),
    row("leader-loses-packets",    &[Between(LEADER, OTHERS, Lose(30))],                8, HandsOver, Both),
    row("leader-isolated",         &[Between(LEADER, OTHERS, Drop)],                    6, HandsOver, Neither),
    row("leader-cut-from-peers",   &[Between(LEADER, FOLLOWERS, Drop)],                 6, HandsOver, Neither),
    row("leader-cannot-send",      &[OneWay(LEADER, OTHERS, Drop)],                     6, HandsOver, Neither),
    row("leader-cannot-receive",   &[OneWay(OTHERS, LEADER, Drop)],                     6, HandsOver, Neither),
    row("partial-partition",       &[Between(LEADER, FOLLOWER, Drop)],                  3, MayChange, Neither),
    row("leader-flaps",            &[Between(LEADER, OTHERS, Flap)],                    6, MayChange, Neither),
    row("resets",                  &[Between(LEADER, OTHERS, Reset(5))],                6, MayChange, Both),
    row("black-holes",             &[Between(LEADER, OTHERS, BlackHole)],               8, MayChange, Neither),
    row("all-syncs-300-650ms",     &[Slow(NODES, Sync, Delay::between(300, 650))],      3, Stays,     Neither),
    row("all-syncs-800ms",         &[syncs(NODES, 800)],                                4, Stays,     Nodes),
    row("all-syncs-2s",            &[syncs(NODES, 2_000)],                              7, Stays,     Both),
    row("leader-syncs-800ms",      &[syncs(LEADER, 800)],                               3, HandsOver, Neither),
    row("leader-syncs-2s",         &[syncs(LEADER, 2_000)],                             5, HandsOver, Neither),
    row("leader-sync-hangs",       &[Slow(LEADER, Sync, Delay::HANG)],                  5, HandsOver, Neither),
    row("leader-writes-300-600ms", &[Slow(LEADER, Write, Delay::between(300, 600))],    4, HandsOver, Neither),
    row("follower-syncs-2s",       &[syncs(FOLLOWER, 2_000)],                           3, Stays,     Neither),
    row("leader-killed",           &[Kill(Leader)],                                     3, HandsOver, Neither),
    row("slow-follower-and-kill",  &[syncs(FOLLOWER, 1_200), Kill(Leader)],             8, HandsOver, Both),
    row("sidecar-logs-full",       &full_logs(CLIENTS),                                 3, Stays,     Sidecars),
    row("node-logs-full",          &full_logs(NODES),                                   3, Stays,     Nodes),
    #[cfg(target_arch = "x86_64")] // the machine code in wall_clock.c
    row("clocks-jump-ahead",       &[Clock(NODES, 3 * DAY), Clock(CLIENTS, 5 * HOUR)],  3, Stays,     Neither),
    #[cfg(target_arch = "x86_64")]
    row("clocks-jump-back",        &[Clock(NODES, -5 * HOUR), Clock(CLIENTS, -3 * DAY)], 3, Stays,    Neither),
];

pub fn named(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}
