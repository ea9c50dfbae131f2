//! The times that elections, calls between nodes and membership changes depend on. They follow from three figures: the
//! longest round trip, the longest sync, and the TTL of a session.

use std::time::Duration;

use sidelock_config::limits::SESSION_TTL_DEFAULT;

/// The slowest fsync with which the cluster keeps working.
pub const SYNC_TIME_MAX: Duration = Duration::from_secs(2);
/// Time for another node to store something: the fsync that is under way, the next one, and a reserve. A disk that makes no
/// progress for this time hangs.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(2 * SYNC_TIME_MAX.as_secs() + 1);
/// The longest round trip between nodes that the default timings suit.
const ROUND_TRIP_DEFAULT: Duration = Duration::from_millis(200);
/// Time between two calls with which a node checks another one.
pub const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A delay counts when most of this many polls have shown it.
pub const POLLS_PER_WINDOW: usize = 11;
/// Time until all measurements of a node are new.
pub const POLL_WINDOW: Duration = POLL_INTERVAL.saturating_mul(POLLS_PER_WINDOW as u32);
/// The slowest link over which a node catches up, in bytes per second: 32 kbit/s.
const LINK_RATE_MIN: u64 = 4_000;
/// A leader serves for this many leases after the last reply of a quorum. Ending sooner would detach all sessions whenever
/// a few heartbeats are late. Safety does not depend on it: without a quorum, nothing commits and no read is confirmed.
const SERVING_LEASES: u32 = 3;

/// How quickly a cluster notices that its leader is silent. It notices sooner that the process has ended: see
/// [`crate::leadership::failover`].
///
/// A follower starts an election when it has received no heartbeat for the leader's lease, and then for a random time
/// between the two election timeouts. Lower values replace a dead leader sooner, but mistake a busy machine for a dead one
/// more often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimings {
    pub heartbeat_interval: Duration,
    /// Must be more than twice the heartbeat interval.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
}

impl RaftTimings {
    pub const DEFAULT: Self = Self::new(
        Duration::from_millis(100),
        ROUND_TRIP_DEFAULT.saturating_mul(2),
    );

    /// An election starts 2.75 to 3.5 times `election_timeout` after the last heartbeat.
    pub const fn new(heartbeat_interval: Duration, election_timeout: Duration) -> Self {
        let longest = election_timeout.saturating_mul(7).checked_div(4);
        Self {
            heartbeat_interval,
            election_timeout_min: election_timeout,
            election_timeout_max: longest.expect("4 is not zero"),
        }
    }

    /// A follower refuses other candidates for this time after a message of its leader.
    pub const fn lease(self) -> Duration {
        self.election_timeout_max
    }

    /// Time for a heartbeat or a pre-vote. The next heartbeat waits for the last one.
    pub const fn heartbeat_timeout(self) -> Duration {
        self.election_timeout_min
    }

    /// A leader that no quorum has answered for this time stops serving, and stops sending.
    pub const fn quorum_timeout(self) -> Duration {
        self.lease().saturating_mul(SERVING_LEASES)
    }

    /// The latest start of an election after the last message of a leader.
    pub const fn election_delay_max(self) -> Duration {
        self.lease().saturating_add(self.election_timeout_max)
    }

    /// A slow leader that hands over does not stand for election for this time. Its last messages arrive late, and only then
    /// does the followers' wait begin.
    pub const fn successor_head_start(self) -> Duration {
        self.election_delay_max().saturating_mul(2)
    }

    /// Time for a call while followers check whether their leader is dead.
    pub const fn failover_call_timeout(self) -> Duration {
        self.half_round_trips(3)
    }

    /// Time for a ping on an open connection, before a node refuses tunnels to its peer.
    pub const fn ping_timeout(self) -> Duration {
        self.half_round_trips(5)
    }

    /// Time to open a connection with TLS, and for a call that needs no disk. A node that takes longer is unreachable.
    pub const fn call_timeout(self) -> Duration {
        self.half_round_trips(10)
    }

    /// A connection without incoming data is probed after this time, and closed if that gets no answer in the same time.
    pub const fn keep_alive_interval(self) -> Duration {
        self.call_timeout().saturating_mul(2)
    }

    /// Time in which the members of a cluster reach a new process at the address of one of them. It covers a connection attempt
    /// or a TCP retransmission to the dead process, and the next poll.
    pub const fn founding_delay(self) -> Duration {
        self.keep_alive_interval()
    }

    /// Time for a quorum to confirm that this node still leads.
    pub const fn read_timeout(self) -> Duration {
        self.call_timeout().saturating_mul(2)
    }

    /// Time for a poll. A slow answer still measures the link.
    pub fn poll_timeout(self) -> Duration {
        self.read_timeout().max(POLL_WINDOW)
    }

    /// Time for a leadership transfer. An election takes two fsyncs, and one more can be under way.
    pub const fn transfer_timeout(self) -> Duration {
        let syncs = SYNC_TIME_MAX.saturating_mul(3);
        syncs.saturating_add(self.read_timeout())
    }

    /// The election timeout is two round trips. A shorter one does not shorten other calls, which also wait for CPUs.
    const fn half_round_trips(self, count: u32) -> Duration {
        let (own, default) = (
            self.election_timeout_min,
            Self::DEFAULT.election_timeout_min,
        );
        let timeout = if is_below(own, default) { default } else { own };
        let time = timeout.saturating_mul(count).checked_div(4);
        time.expect("4 is not zero")
    }

    /// The relations that hold for all values of the flags.
    const fn is_ordered(self) -> bool {
        // One lost heartbeat does not end the lease.
        is_below(self.heartbeat_timeout().saturating_add(self.heartbeat_interval), self.lease())
            // A leader whose heartbeats are only late outlasts the wait of its followers.
            && is_below(self.election_delay_max(), self.quorum_timeout())
            && is_below(self.failover_call_timeout(), self.ping_timeout())
            && is_below(self.ping_timeout(), self.call_timeout())
            && is_below(self.call_timeout(), self.keep_alive_interval())
            && is_below(self.call_timeout().saturating_add(POLL_INTERVAL), self.founding_delay())
    }
}

impl Default for RaftTimings {
    /// The lease is 0.7 s, and the random time 0.4 to 0.7 s. An election starts some 1.2 s after the last heartbeat.
    fn default() -> Self {
        Self::DEFAULT
    }
}

const _: () = {
    let timings = RaftTimings::DEFAULT;
    assert!(timings.is_ordered());
    // A holder renews after a third of its TTL. The rest outlasts an old leader that keeps followers from voting, the
    // election after it, and two syncs of a second.
    let rest = SESSION_TTL_DEFAULT.as_millis() * 2 / 3;
    let outage = timings.quorum_timeout().as_millis() + timings.election_delay_max().as_millis();
    assert!(outage + 2_000 < rest);
    // The same if a slow leader hands over, and then only that node can win.
    assert!(timings.successor_head_start().as_millis() <= outage);
    // A slow leader is found after half of the window, and a slow sync then still fits into the rest.
    assert!(POLL_WINDOW.as_millis() / 2 + 2 * SYNC_TIME_MAX.as_millis() < rest);
    assert!(STORE_TIMEOUT.as_millis() < rest);
    assert!(is_below(POLL_INTERVAL, timings.lease()));
};

const fn is_below(one: Duration, other: Duration) -> bool {
    one.as_nanos() < other.as_nanos()
}

/// The time that this many bytes take on the slowest link.
pub fn transmission_time_max(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / LINK_RATE_MIN)
}

/// The time on the clock of Raft's timers. It may stop while the machine is suspended, so no lease may depend on it.
#[expect(
    clippy::disallowed_methods,
    reason = "openraft's timers use this clock"
)]
pub fn timer_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn the_relations_hold_for_all_values_of_the_flags() {
        for election in (50..=10_000).step_by(50) {
            for heartbeat in [10, election / 3] {
                let timings = RaftTimings::new(ms(heartbeat), ms(election));
                assert!(timings.is_ordered(), "{timings:?}");
            }
        }
    }

    #[test]
    fn a_longer_election_timeout_lengthens_all_calls_and_a_shorter_one_none() {
        let calls = |election| {
            let it = RaftTimings::new(ms(10), ms(election));
            [
                it.failover_call_timeout(),
                it.ping_timeout(),
                it.call_timeout(),
                it.read_timeout(),
            ]
        };
        assert_eq!(calls(400), [300, 500, 1_000, 2_000].map(ms));
        assert_eq!(calls(1_200), calls(400).map(|it| it * 3));
        assert_eq!(calls(50), calls(400));
    }
}
