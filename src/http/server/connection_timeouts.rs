//! Decides when a connection has been idle, slow or blocked for too long.
//!
//! One timer per connection checks all limits. hyper's own header timeout would need a timer per request, and it would
//! also close idle connections, which may stay open for much longer than a client may take to send its headers.

use super::server_limits::ServerLimits;

/// A limit that a connection has exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// The headers of a request did not arrive in time.
    Headers,
    /// The connection was idle, or its client neither read nor closed.
    Connection,
}

/// The activity of a connection at the moment of a check.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Activity {
    /// The number of requests so far.
    pub(super) request_count: u32,
    /// Whether a request is being answered.
    pub(super) request_active: bool,
    /// Whether the client's receive window is full.
    pub(super) write_stalled: bool,
    /// Whether the client has sent as many bytes ahead as are buffered.
    pub(super) read_ahead_full: bool,
}

/// Counts, in checks, how long each state has lasted.
#[derive(Debug, Default)]
pub(super) struct ConnectionTimeouts {
    /// Whether some bytes of the next request have arrived.
    headers_begun: bool,
    last_request_count: u32,
    headers: u32,
    idle: u32,
    write_stalled: u32,
    read_ahead_full: u32,
}

impl ConnectionTimeouts {
    /// Called when hyper reads bytes. A fast upload keeps the read-ahead buffer full, but makes progress.
    pub(super) fn on_bytes_received(&mut self, activity: Activity) {
        if self.last_request_count != activity.request_count {
            self.begin_request(activity.request_count);
        }
        self.idle = 0;
        self.read_ahead_full = 0;
        if !activity.request_active {
            self.headers_begun = true;
        }
    }

    /// A client that downloads a large response slowly is neither idle nor stalled.
    pub(super) fn on_bytes_sent(&mut self) {
        self.idle = 0;
        self.write_stalled = 0;
    }

    /// To be called every `limits.check_interval`.
    pub(super) fn check(
        &mut self,
        limits: &ServerLimits,
        activity: Activity,
    ) -> Result<(), Timeout> {
        if self.last_request_count != activity.request_count || activity.request_active {
            self.begin_request(activity.request_count);
            self.idle = 0;
        } else if self.headers_begun {
            self.headers += 1;
        } else if !activity.write_stalled {
            self.idle += 1;
        }
        let count = |count: u32, lasts: bool| if lasts { count + 1 } else { 0 };
        self.write_stalled = count(self.write_stalled, activity.write_stalled);
        self.read_ahead_full = count(self.read_ahead_full, activity.read_ahead_full);
        let exceeds = |checks: u32, limit| limits.check_interval * checks > limit;
        if exceeds(self.headers, limits.head_timeout) {
            return Err(Timeout::Headers);
        }
        if exceeds(self.idle, limits.idle_timeout)
            || limits
                .stall_timeout
                .is_some_and(|limit| exceeds(self.write_stalled, limit))
            || self.read_ahead_full > 1
        {
            return Err(Timeout::Connection);
        }
        Ok(())
    }

    /// The headers of the latest request are complete.
    fn begin_request(&mut self, request_count: u32) {
        self.last_request_count = request_count;
        self.headers_begun = false;
        self.headers = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_secs(30);
    const LIMITS: ServerLimits = ServerLimits {
        head_bytes_max: 16_384,
        head_timeout: Duration::from_secs(10),
        idle_timeout: Duration::from_secs(180),
        stall_timeout: Some(STALL_TIMEOUT),
        check_interval: Duration::from_secs(5),
        keepalive: false,
        shutdown_grace: Duration::ZERO,
        is_renewal: |_| false,
        fits_reserve: |_, _| false,
        connections_exhausted: || unreachable!("there are no connections"),
    };

    /// How long a connection may stay in a state.
    fn lasts(timeouts: &mut ConnectionTimeouts, activity: Activity) -> (Duration, Timeout) {
        for checks in 1.. {
            if let Err(timeout) = timeouts.check(&LIMITS, activity) {
                return (LIMITS.check_interval * checks, timeout);
            }
        }
        unreachable!("the loop does not end")
    }

    #[test]
    fn an_idle_connection_lasts_longer_than_unfinished_headers() {
        let idle = Activity::default();
        let (time, timeout) = lasts(&mut ConnectionTimeouts::default(), idle);
        assert_eq!(timeout, Timeout::Connection);
        assert!(time > LIMITS.idle_timeout);
        let mut timeouts = ConnectionTimeouts::default();
        timeouts.on_bytes_received(idle);
        let (time, timeout) = lasts(&mut timeouts, idle);
        assert_eq!(timeout, Timeout::Headers);
        assert!(time <= LIMITS.head_timeout + LIMITS.check_interval);
    }

    #[test]
    fn an_active_request_lasts_unless_the_client_stops_reading() {
        let active = Activity {
            request_active: true,
            ..Activity::default()
        };
        let mut timeouts = ConnectionTimeouts::default();
        timeouts.on_bytes_received(active);
        for _ in 0..1_000 {
            assert_eq!(timeouts.check(&LIMITS, active), Ok(()));
        }
        let stalled = Activity {
            write_stalled: true,
            ..active
        };
        assert!(lasts(&mut timeouts, stalled).0 > STALL_TIMEOUT);
    }

    #[test]
    fn a_fast_upload_lasts_while_it_makes_progress() {
        let ahead = Activity {
            request_active: true,
            read_ahead_full: true,
            ..Activity::default()
        };
        let mut timeouts = ConnectionTimeouts::default();
        for _ in 0..1_000 {
            timeouts.on_bytes_received(ahead);
            assert_eq!(timeouts.check(&LIMITS, ahead), Ok(()));
        }
        assert_eq!(lasts(&mut timeouts, ahead).0, LIMITS.check_interval);
    }

    #[test]
    fn a_slow_download_lasts_while_it_makes_progress() {
        let stalled = Activity {
            write_stalled: true,
            ..Activity::default()
        };
        let mut timeouts = ConnectionTimeouts::default();
        for _ in 0..1_000 {
            timeouts.on_bytes_sent();
            assert_eq!(timeouts.check(&LIMITS, stalled), Ok(()));
        }
    }
}
