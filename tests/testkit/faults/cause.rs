//! The parts of which a fault consists.

/// A host, by what it is when the fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    OtherFollower,
    /// Both sidecars, or the clients of another system.
    Clients,
}

pub type Roles = &'static [Role];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Filters packets from the first hosts to the second ones.
    OneWay(Roles, Roles, Filter),
    Between(Roles, Roles, Filter),
    Slow(Roles, DiskCall, Delay),
    /// Nobody reads the standard error, and its pipe is full.
    FullLog(Roles),
    /// Shifts the wall clock by these seconds.
    Clock(Roles, i64),
    /// Kills a process shortly after the other causes have begun. It starts again when they end.
    Kill(Role),
    /// The same, but the process starts again at once.
    Restart(Role),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    Drop,
    /// Drops this percentage.
    Lose(u8),
    /// Drops what goes to a listening port. The receiver's own calls still work.
    BlockPorts,
    /// Drops everything for two seconds, then nothing for two seconds, and so on.
    Flap,
    /// Answers this percentage with a TCP reset.
    Reset(u8),
    /// Silences the connections that exist, as when a NAT has lost its table. New ones work.
    BlackHole,
}

/// The order is that of the control file of `slow_disk.c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCall {
    Sync,
    /// A write to a regular file.
    Write,
}

/// Each call takes a random time in this range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay {
    pub max_ms: u64,
    pub min_ms: u64,
}

impl Delay {
    /// A call returns only when the fault ends.
    pub const HANG: Self = Self::of(3_600_000);

    pub const fn of(ms: u64) -> Self {
        Self::between(ms, ms)
    }

    pub const fn between(min_ms: u64, max_ms: u64) -> Self {
        Self { max_ms, min_ms }
    }
}

/// The longest delay that any of these causes gives to a call of this host.
pub fn delay_of(causes: &[Cause], role: Role, call: DiskCall) -> Delay {
    let delays = causes.iter().filter_map(|cause| match cause {
        Cause::Slow(roles, slow, delay) if *slow == call && roles.contains(&role) => Some(*delay),
        _ => None,
    });
    delays.max().unwrap_or_default()
}
