//! The clocks. All decisions use [`BootClock`], which never jumps and also counts while the machine is suspended. Only this
//! file reads a clock.

use std::fmt;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::os::{OperatingSystem as _, Os};

/// A time since boot. It means nothing on another machine or after a reboot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(Duration);

impl Instant {
    /// The time this long after boot.
    pub const fn from_boot(since: Duration) -> Self {
        Self(since)
    }

    pub const fn since_boot(self) -> Duration {
        self.0
    }

    /// Whole milliseconds since boot.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }

    /// The time from `earlier` to `self`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    /// Saturates: a time that is too far ahead to represent is never reached.
    fn add(self, rhs: Duration) -> Self {
        Self(self.0.saturating_add(rhs))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "boot+{:.3}s", self.0.as_secs_f64())
    }
}

/// A source of time. Tests and simulations use their own.
pub trait Clock: Send + Sync + 'static {
    fn now(&self) -> Instant;

    /// Milliseconds since 1970, for people. A simulated machine has booted in 1970.
    fn unix_ms(&self) -> u64 {
        self.now().as_millis()
    }
}

pub type SharedClock = Arc<dyn Clock>;

/// The kernel's clock for leases: CLOCK_BOOTTIME on Linux.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    fn unix_ms(&self) -> u64 {
        unix_nanos() / 1_000_000
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one place that reads a clock"
    )]
    fn now(&self) -> Instant {
        let time = rustix::time::clock_gettime(Os::LEASE_CLOCK);
        // The clock starts at zero at boot, so neither field is negative.
        Instant(Duration::new(
            u64::try_from(time.tv_sec).unwrap_or(0),
            u32::try_from(time.tv_nsec).unwrap_or(0),
        ))
    }
}

/// Nanoseconds since 1970 by the wall clock, for certificates and exported telemetry. Never use it for decisions about
/// locks.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads a clock"
)]
pub fn unix_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

/// [`unix_nanos`] for certificates.
pub fn unix_seconds() -> i64 {
    i64::try_from(unix_nanos() / 1_000_000_000).unwrap_or(0)
}

/// [`unix_nanos`] for libraries of telemetry.
pub fn system_time() -> std::time::SystemTime {
    std::time::UNIX_EPOCH + Duration::from_nanos(unix_nanos())
}

/// Converts instants to Unix times, for people. An instant always has the same Unix time, until somebody sets the wall clock.
#[derive(Debug, Default)]
pub struct WallTime {
    /// The Unix time of the boot, in milliseconds.
    boot_ms: AtomicU64,
}

impl WallTime {
    /// Smaller differences are errors of the measurement.
    const ADJUSTMENT_MIN_MS: u64 = 100;

    /// The Unix time of an instant in milliseconds. `now` must have been read just before.
    pub fn unix_ms(&self, now: Instant, at: Instant) -> u64 {
        let millis = |at: Instant| u64::try_from(at.since_boot().as_millis()).unwrap_or(0);
        let measured = (unix_nanos() / 1_000_000).saturating_sub(millis(now));
        let mut boot_ms = self.boot_ms.load(Ordering::Relaxed);
        if boot_ms.abs_diff(measured) > Self::ADJUSTMENT_MIN_MS {
            boot_ms = measured;
            self.boot_ms.store(boot_ms, Ordering::Relaxed);
        }
        boot_ms + millis(at)
    }
}

/// On Linux, CLOCK_MONOTONIC_RAW, whose rate no time service adjusts. A comparison shows how much the clock for leases is adjusted. It
/// stands still while the machine is suspended.
#[derive(Debug, Clone, Copy, Default)]
pub struct RawClock;

impl Clock for RawClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "the one place that reads a clock"
    )]
    fn now(&self) -> Instant {
        let time = rustix::time::clock_gettime(Os::RAW_CLOCK);
        Instant(Duration::new(
            u64::try_from(time.tv_sec).unwrap_or(0),
            u32::try_from(time.tv_nsec).unwrap_or(0),
        ))
    }
}
