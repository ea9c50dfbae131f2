//! Random schedules. Every step gives a valid command in every state, so any step can be left out to shorten a failing
//! schedule.

use std::sync::Arc;

use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::command::{
    Acquire, BreakLock, Command, OpenSession, Operation, Policy, Release, Renewal,
    SequencedOperation,
};
use sidelock_table::id::{
    ClaimRef, DelayNumber, Generation, LockName, OwnerId, RenewalNumber, Revision, Seq, SessionId,
    SessionKey,
};

use super::outcome;
use super::reference_model::{ReferenceModel, Session};

pub const COMMANDS: usize = 200;

/// SplitMix64, a small random number generator with the same results on every machine.
pub struct RandomNumbers(u64);

impl RandomNumbers {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number from 0 to `bound - 1`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        let index = self.below(from.len().max(1) as u64);
        from.get(usize::try_from(index).ok()?)
    }
}

/// Which commands are frequent in a schedule.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    sessions: u64,
    owners: u64,
    locks: u64,
    /// All following numbers are probabilities in percent.
    semaphores: u64,
    shared: u64,
    several: u64,
    waits: u64,
    other_commands: u64,
    /// Many claims of one lock come and go while the first one waits. Only then is a waiter overtaken 64 times.
    one_contended_lock: bool,
    /// Commands for durable claims, consent and closures.
    pub durable: u64,
    /// Whether there are transactions of Redis clients.
    pub has_keys: bool,
    /// Whether policies have `max_claims`.
    pub has_quotas: bool,
}

const PROFILES: &[Profile] = &[
    // A mixture of everything.
    Profile {
        sessions: 3,
        owners: 3,
        locks: 4,
        semaphores: 25,
        shared: 30,
        several: 35,
        waits: 75,
        other_commands: 25,
        one_contended_lock: false,
        durable: 0,
        has_keys: false,
        has_quotas: false,
    },
    // Many owners that wait while they hold: deadlocks.
    Profile {
        sessions: 2,
        owners: 3,
        locks: 3,
        semaphores: 20,
        shared: 25,
        several: 30,
        waits: 97,
        other_commands: 5,
        one_contended_lock: false,
        durable: 0,
        has_keys: false,
        has_quotas: false,
    },
    // Semaphores.
    Profile {
        sessions: 3,
        owners: 4,
        locks: 2,
        semaphores: 92,
        shared: 40,
        several: 40,
        waits: 85,
        other_commands: 15,
        one_contended_lock: false,
        durable: 0,
        has_keys: false,
        has_quotas: false,
    },
    // Changes of sessions and policies.
    Profile {
        sessions: 4,
        owners: 2,
        locks: 5,
        semaphores: 30,
        shared: 30,
        several: 30,
        waits: 60,
        other_commands: 55,
        one_contended_lock: false,
        durable: 0,
        has_keys: false,
        has_quotas: false,
    },
    Profile {
        sessions: 2,
        owners: 40,
        locks: 1,
        semaphores: 0,
        shared: 97,
        several: 0,
        waits: 100,
        other_commands: 0,
        one_contended_lock: true,
        durable: 0,
        has_keys: false,
        has_quotas: false,
    },
    // Durable claims of many owners that wait while they hold.
    Profile {
        sessions: 2,
        owners: 3,
        locks: 3,
        semaphores: 10,
        shared: 25,
        several: 20,
        waits: 97,
        other_commands: 5,
        one_contended_lock: false,
        durable: 50,
        has_keys: false,
        has_quotas: false,
    },
    // Durable claims among others.
    Profile {
        sessions: 3,
        owners: 4,
        locks: 4,
        semaphores: 20,
        shared: 25,
        several: 30,
        waits: 85,
        other_commands: 25,
        one_contended_lock: false,
        durable: 60,
        has_keys: false,
        has_quotas: false,
    },
];

pub const LOCKS: &[&str] = &["a", "ab", "abc", "b", "b:a"];
pub const PREFIXES: &[&str] = &["", "a", "ab", "b"];

/// The profile, and a random number for each step.
pub fn schedule(seed: u64) -> (Profile, Vec<u64>) {
    let mut random = RandomNumbers::new(seed);
    let profile = PROFILES[usize::try_from(seed).unwrap_or(0) % PROFILES.len()];
    (profile, (0..COMMANDS).map(|_| random.next()).collect())
}

/// Like [`schedule`], with Redis clients.
pub fn schedule_with_keys(seed: u64) -> (Profile, Vec<u64>) {
    let (mut profile, steps) = schedule(seed);
    profile.has_keys = true;
    (profile, steps)
}

/// Like [`schedule`], with durable claims and quotas.
pub fn schedule_with_quotas(seed: u64) -> (Profile, Vec<u64>) {
    let (mut profile, steps) = schedule(seed);
    (profile.durable, profile.has_quotas) = (60, true);
    (profile, steps)
}

/// Like [`schedule`], but each claim has its own owner, and none is durable.
pub fn schedule_of_single_claims(seed: u64) -> (Profile, Vec<u64>) {
    let (profile, steps) = schedule(seed);
    let owners = u64::MAX;
    let durable = 0;
    let profile = Profile {
        owners,
        durable,
        ..profile
    };
    (profile, steps)
}

/// The command that a random number stands for in the present state.
pub fn command(profile: &Profile, model: &ReferenceModel, step: u64) -> Command {
    let mut random = RandomNumbers::new(step);
    let random = &mut random;
    let Some(session) = random.pick(&model.sessions) else {
        return open(profile, random);
    };
    if random.percent(profile.other_commands) {
        return other_commands(profile, model, session, random);
    }
    let session_claims: Vec<&super::reference_model::Claim> = model
        .claims
        .iter()
        .filter(|claim| claim.name.session == session.id && !claim.name.is_durable())
        .collect();
    let newest = session_claims.iter().skip(1).rfind(|claim| !claim.waits());
    let next = session.seq + 1;
    let operation = match random.below(100) {
        0..=51 => Operation::Acquire(acquire(profile, model, session, random)),
        52..=95 => {
            let claim = if profile.one_contended_lock {
                newest
            } else {
                random.pick(&session_claims)
            };
            let claim = claim.map_or(Seq(random.below(next + 2)), |claim| claim.name.seq);
            let causes = [
                EndCause::Released,
                EndCause::Cancelled,
                EndCause::LeaseExpired,
                EndCause::StreamClosed,
                EndCause::GrantTooLate,
                EndCause::Broken,
            ];
            let cause = if random.percent(70) {
                0
            } else {
                random.below(causes.len() as u64)
            };
            let cause = causes[usize::try_from(cause).unwrap_or(0)];
            Operation::Release(Release {
                claim,
                cause,
                waited_ms: random.below(9),
                held_ms: 5,
                keeps_turn: false,
            })
        }
        _ => {
            let claim = random
                .pick(&session_claims)
                .map_or(Seq(random.below(next)), |claim| claim.name.seq);
            Operation::SetValue {
                claim,
                value: format!("v{}", random.below(9)).into(),
            }
        }
    };
    let acked = Seq(if random.percent(80) {
        session.seq
    } else {
        random.below(next + 3)
    });
    let (seq, acked) = (Seq(next), if random.percent(50) { acked } else { Seq(0) });
    let generation = session.generation;
    Command::Operate(SequencedOperation {
        session: session.id,
        generation,
        seq,
        acked,
        operation,
    })
}

fn open(profile: &Profile, random: &mut RandomNumbers) -> Command {
    let key = SessionKey(u128::from(random.below(profile.sessions)));
    let ttl_ms = 1_000 * (1 + u32::try_from(random.below(9)).unwrap_or(0));
    Command::OpenSession(OpenSession {
        key,
        ttl_ms,
        identity: outcome::identity(),
        // Rarely a second process, or its outdated predecessor.
        generation: Generation(1 + u32::try_from(random.below(40) / 38).unwrap_or(0)),
        principal: None,
        name_prefix: "".into(),
    })
}

/// Any command except the next operation of a session.
fn other_commands(
    profile: &Profile,
    model: &ReferenceModel,
    session: &Session,
    random: &mut RandomNumbers,
) -> Command {
    let id = session.id;
    match random.below(100) {
        0..=17 => open(profile, random),
        18..=31 => {
            let renewals = (0..1 + random.below(3)).map(|_| {
                let session = random.pick(&model.sessions).unwrap_or(session);
                let is_stale = random.percent(20);
                Renewal {
                    requests_rest: false,
                    session: if random.percent(95) {
                        session.id
                    } else {
                        SessionId(random.below(99))
                    },
                    generation: other_than(session.generation, random.percent(5)),
                    acked: RenewalNumber(0),
                    number: RenewalNumber(if is_stale {
                        session.renewal
                    } else {
                        session.renewal + 1 + random.below(2)
                    }),
                }
            });
            Command::Renew(renewals.collect())
        }
        32..=39 => {
            let is_stale = random.percent(30);
            let number = if is_stale {
                session.renewal.wrapping_sub(1)
            } else {
                session.renewal
            };
            Command::Expire {
                session: id,
                renewal: RenewalNumber(number),
            }
        }
        40..=55 => unexpected_operation(model, session, random),
        56..=59 => Command::Operate(SequencedOperation {
            session: id,
            generation: Generation(1),
            seq: Seq(session.seq + 1),
            acked: Seq(0),
            operation: Operation::CloseSession,
        }),
        60..=71 => match random.pick(&model.delays) {
            Some((lock, delay, _)) => {
                let delay = if random.percent(85) {
                    *delay
                } else {
                    random.below(delay + 2)
                };
                Command::EndLockDelay {
                    lock: lock.clone(),
                    number: DelayNumber(delay),
                }
            }
            None => Command::EndLockDelay {
                lock: lock(LOCKS.len() as u64, random),
                number: DelayNumber(1),
            },
        },
        72..=81 => Command::Break(BreakLock {
            lock: lock(profile.locks, random),
            reason: "stuck".into(),
            force: random.percent(40),
            operator: "ops".into(),
        }),
        82..=96 => {
            let prefix =
                PREFIXES[usize::try_from(random.below(PREFIXES.len() as u64)).unwrap_or(0)];
            let number =
                |random: &mut RandomNumbers, bound| u32::try_from(random.below(bound)).unwrap_or(0);
            let policy = random.percent(70).then(|| Policy {
                lock_delay_ms: 100 * number(random, 3),
                semaphore_limit: random.percent(50).then(|| 1 + number(random, 4)),
                waiters_max: random.percent(30).then(|| number(random, 4)),
                ..Policy::default()
            });
            Command::SetPolicy {
                prefix: prefix.into(),
                policy,
            }
        }
        _ => Command::TrimHistory {
            up_to: Revision(random.below(2 * model.token + 2)),
        },
    }
}

/// The given generation, or another one.
fn other_than(generation: Generation, other: bool) -> Generation {
    Generation(generation.0 ^ u32::from(other))
}

/// A resend, a gap, another generation or an unknown session.
fn unexpected_operation(
    model: &ReferenceModel,
    session: &Session,
    random: &mut RandomNumbers,
) -> Command {
    let seq = match random.below(10) {
        0..=6 => random.below(session.seq + 1),
        _ => session.seq + 2 + random.below(3),
    };
    let is_unknown = random.percent(10);
    let claim = random
        .pick(&model.claims)
        .map_or(Seq(1), |claim| claim.name.seq);
    Command::Operate(SequencedOperation {
        session: if is_unknown {
            SessionId(random.below(99))
        } else {
            session.id
        },
        generation: other_than(session.generation, random.percent(10)),
        seq: if seq == 0 {
            Seq(session.seq + 2)
        } else {
            Seq(seq)
        },
        acked: Seq(if random.percent(20) {
            random.below(session.seq + 3)
        } else {
            0
        }),
        operation: Operation::Release(Release {
            claim,
            cause: EndCause::Released,
            waited_ms: 0,
            held_ms: 0,
            keeps_turn: false,
        }),
    })
}

pub fn acquire(
    profile: &Profile,
    model: &ReferenceModel,
    session: &Session,
    random: &mut RandomNumbers,
) -> Acquire {
    let lock_count = if random.percent(profile.several) {
        2 + random.below(2)
    } else {
        1
    };
    let mut locks: Vec<LockRequest> = Vec::new();
    for _ in 0..lock_count {
        let name = lock(profile.locks, random);
        // A request that names a lock twice is refused, so few requests do that.
        if random.percent(2) || !locks.iter().any(|request| request.name == name) {
            let mode = mode(profile, model, &name, random);
            locks.push(LockRequest { name, mode });
        }
    }
    if random.percent(1) {
        locks.clear();
    }
    let exclusive = locks
        .first()
        .is_some_and(|request| request.mode == Mode::Exclusive);
    let priority = match (profile.one_contended_lock, random.below(10)) {
        (true, _) if exclusive => 0,
        (true, number) => 1 + u8::try_from(number % 9).unwrap_or(0),
        (false, 0..=5) => 0,
        (false, 6..=8) => u8::try_from(1 + random.below(3)).unwrap_or(0),
        (false, _) => u8::try_from(random.below(11)).unwrap_or(0),
    };
    let name = ClaimRef {
        session: session.id,
        seq: Seq(session.seq + 1),
    };
    let owner = format!("o{}", random.below(profile.owners));
    Acquire {
        info: ClaimInfo {
            owner: OwnerId::parse(&owner).expect("a letter and digits"),
            priority,
            ..ClaimInfo::new(outcome::claim_id(name))
        },
        locks,
        wait: random.percent(profile.waits),
        metadata: [("k".to_owned(), "v".to_owned())].into(),
        value: random.percent(10).then(|| Arc::from("first")),
        accepts_turn: false,
    }
}

pub fn lock(bound: u64, random: &mut RandomNumbers) -> LockName {
    let index = usize::try_from(random.below(bound)).unwrap_or(0);
    LockName::parse(LOCKS[index]).expect("a valid name")
}

fn mode(
    profile: &Profile,
    model: &ReferenceModel,
    name: &LockName,
    random: &mut RandomNumbers,
) -> Mode {
    if random.percent(profile.semaphores) {
        let stated = 1 + u32::try_from(random.below(4)).unwrap_or(0);
        let in_force = model.limit(name).filter(|_| random.percent(93));
        let limit = in_force.unwrap_or(stated);
        let permits = 1 + u32::try_from(random.below(u64::from(limit))).unwrap_or(0);
        return match random.below(100) {
            0 => Mode::Semaphore { permits: 0, limit },
            1 => Mode::Semaphore {
                permits: limit + 1,
                limit,
            },
            _ => Mode::Semaphore { permits, limit },
        };
    }
    if random.percent(profile.shared) {
        Mode::Shared
    } else {
        Mode::Exclusive
    }
}

/// Removes steps as long as the rest still fails: large groups first, then single steps.
pub fn shrink(mut steps: Vec<u64>, fails: impl Fn(&[u64]) -> bool) -> Vec<u64> {
    let mut chunk = steps.len();
    while chunk > 0 {
        let mut at = 0;
        while at < steps.len() {
            let mut without = steps.clone();
            without.drain(at..(at + chunk).min(steps.len()));
            if fails(&without) {
                steps = without;
            } else {
                at += chunk;
            }
        }
        chunk /= 2;
    }
    steps
}
