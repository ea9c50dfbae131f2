//! Random commands about durable claims, and the timers of their leases.

use std::collections::BTreeMap;

use prost::Message;
use sidelock::platform::clock::Instant;
use sidelock::table::Table;
use sidelock::table::command::Change;
use sidelock::table::command::{Command, LeaseRenewal, Take};
use sidelock::table::effect::Effect;
use sidelock::table::id::{ClaimRef, LockName, RenewalNumber, Revision, SessionId};
use sidelock::table::team::TeamClaimId;
use sidelock::timers::grace_period::GracePeriod;
use sidelock::timers::lease_timers::LeaseTimers;
use sidelock::timers::revision_ages::RevisionAges;
use sidelock::wire::convert::durable::DurableRequest;
use sidelock::wire::{disk, v1};

use crate::dice::Dice;

use crate::sidecar_frames::{self, LOCKS};

const IDS: [&str; 3] = ["first-key-0123456789", "second-key-0123456789", "key"];

/// What the leader makes of a random request of a sidecar with this session.
pub fn request(dice: &mut Dice, table: &Table, session: SessionId) -> Option<Command> {
    use v1::durable_request::Request as Wire;
    let request = match dice.below(12) {
        8.. => Wire::Transact(transaction(dice, table)),
        0..=3 => Wire::Take(take(dice)),
        4..=5 => Wire::Renew(v1::RenewDurable {
            id: dice.text(&IDS),
            ttl_ms: dice.usual_or_any32(&[0, 500, 3_000]),
            value: dice.once_in(8).then(|| dice.text(&["v"])),
            confirmation: dice.once_in(2),
        }),
        _ => Wire::Release(v1::ReleaseDurable {
            team: String::new(),
            id: dice.text(&IDS),
            attempt: dice.once_in(2).then(|| dice.usual_or_any(&[1, 2])),
            cause: dice.usual_or_any32(&[1, 2]).cast_signed(),
            unused: dice.once_in(4),
        }),
    };
    let mut bytes = v1::DurableRequest {
        request: Some(request),
    }
    .encode_to_vec();
    if dice.once_in(16) {
        dice.mangle(&mut bytes);
    }
    let request = v1::DurableRequest::decode(&*bytes).ok()?;
    let request = DurableRequest::try_from(request).ok()?;
    let again = DurableRequest::try_from(v1::DurableRequest::from(&request));
    assert_eq!(again.as_ref(), Ok(&request));
    Some(match request {
        DurableRequest::Take(take) => Command::Take(Box::new(Take { session, ..*take })),
        DurableRequest::Renew {
            id,
            ttl_ms,
            value,
            is_confirmation,
        } => Command::RenewLeases(vec![LeaseRenewal {
            claim: table.durable_claim(&TeamClaimId::without_team(&id))?,
            ttl_ms,
            based_on: RenewalNumber(dice.usual_or_any(&[0, 1, 2])),
            value,
            is_last: dice.once_in(8),
            requested_ttl_ms: Some(ttl_ms).filter(|ms| *ms > 0),
            is_confirmation,
        }]),
        DurableRequest::Release(release) => Command::ReleaseDurable(release),
        DurableRequest::Vote(vote) => Command::Vote(vote),
        DurableRequest::Transact(mut transaction) => {
            transaction.session = session;
            for change in &mut transaction.changes {
                if let Change::Take(take) = change {
                    take.session = session;
                }
            }
            Command::Transact(transaction)
        }
        DurableRequest::Get { .. } | DurableRequest::ListConsents => return None,
    })
}

/// A transaction of a Redis client. What it has read is usually still true.
fn transaction(dice: &mut Dice, table: &Table) -> v1::KeyTransaction {
    use v1::key_change::Change as Wire;
    let mut keys = Vec::new();
    for _ in 0..dice.below(4) {
        let lock = dice.text(&LOCKS);
        let known = LockName::parse(&lock).map(|name| table.key_view(&name));
        keys.push((lock, known.ok()));
    }
    let compares = keys.iter().map(|(lock, known)| {
        let version = known.as_ref().map_or(0, |known| known.version.0);
        v1::KeyCompare {
            newest_token: dice.once_in(8).then(|| dice.number()),
            lock: lock.clone(),
            version: if dice.once_in(8) {
                dice.number()
            } else {
                version
            },
        }
    });
    let compares = compares.collect();
    let mut changes = Vec::new();
    for (lock, known) in keys {
        let holder = known.and_then(|known| known.holder);
        let id = holder.and_then(|holder| holder.id);
        let id = id.map_or_else(|| dice.text(&IDS), |id| id.to_string());
        if dice.once_in(2) {
            changes.push(Wire::Release(id));
        } else if dice.once_in(2) {
            let ttl_ms = dice.usual_or_any32(&[1, 500, 3_000]);
            changes.push(match dice.once_in(2) {
                true => Wire::Renew(v1::RenewKey { id, ttl_ms }),
                false => Wire::Replace(v1::ReplaceKey {
                    keeps_token: dice.once_in(2),
                    id,
                    ttl_ms,
                    value: dice.text(&IDS),
                }),
            });
        }
        if dice.once_in(2) {
            let mut take = take(dice);
            if let Some(acquire) = take.acquire.as_mut().filter(|_| !dice.once_in(8)) {
                acquire.wait = false;
                acquire.locks = vec![v1::LockRequest {
                    name: lock,
                    mode: v1::Mode::Exclusive.into(),
                    ..v1::LockRequest::default()
                }];
            }
            changes.push(Wire::Take(take));
        }
    }
    let changes = changes.into_iter();
    v1::KeyTransaction {
        attempt: dice.number(),
        session: 0,
        compares,
        changes: changes
            .map(|change| v1::KeyChange {
                change: Some(change),
            })
            .collect(),
    }
}

fn take(dice: &mut Dice) -> v1::TakeDurable {
    let mut acquire = sidecar_frames::acquire(dice);
    let claim_id = dice.text(&IDS);
    if let Some(info) = &mut acquire.info {
        if dice.once_in(2) {
            info.owner.clone_from(&claim_id);
        }
        info.claim_id = claim_id;
    }
    v1::TakeDurable {
        acquire: Some(acquire),
        attempt: dice.usual_or_any(&[1, 2]),
        fingerprint: dice.usual_or_any(&[1, 1, 2]),
        ttl_ms: dice.usual_or_any32(&[500, 3_000, 60_000]),
        min_hold_ms: dice.usual_or_any32(&[0, 0, 1_000, 4_000]),
        hold_max_ms: dice
            .once_in(4)
            .then(|| dice.usual_or_any32(&[500, 4_000]).max(1)),
        session: 0,
    }
}

/// A stored command about durable claims, with random numbers.
pub fn stored_command(dice: &mut Dice) -> disk::command::Command {
    use disk::command::Command as Stored;
    let (session, seq) = (dice.usual_or_any(&[1]), dice.usual_or_any(&[1 << 52]));
    match dice.below(5) {
        0 => Stored::Take(take(dice)),
        1 => Stored::RenewLeases(disk::RenewLeases {
            renewals: vec![disk::LeaseRenewal {
                session,
                seq,
                ttl_ms: dice.usual_or_any32(&[0, 500]),
                based_on: dice.usual_or_any(&[1]),
                value: dice.once_in(2).then(|| dice.text(&["v"])),
                is_last: dice.once_in(8),
                requested_ttl_ms: dice.once_in(2).then(|| dice.usual_or_any32(&[0, 500])),
                confirmation: dice.once_in(2),
            }],
        }),
        2 => Stored::ReleaseDurable(v1::ReleaseDurable {
            team: String::new(),
            id: dice.text(&IDS),
            attempt: dice.once_in(2).then(|| dice.number()),
            cause: dice.usual_or_any32(&[1, 2]).cast_signed(),
            unused: dice.once_in(4),
        }),
        3 => Stored::ExpireLeases(disk::ExpireLeases {
            expiries: vec![disk::LeaseExpiry {
                session,
                seq,
                number: dice.usual_or_any(&[1]),
            }],
        }),
        _ => Stored::AdvanceClock(disk::AdvanceClock {
            since: dice.usual_or_any(&[1]),
            ms: dice.usual_or_any32(&[60_000]),
        }),
    }
}

/// The timers of one node. Checks that no lease ends early.
#[derive(Default)]
pub struct LeaseClock {
    timers: LeaseTimers,
    ages: RevisionAges,
    grace_period: GracePeriod,
    /// When the table reached which revision.
    reached_at: BTreeMap<Revision, Instant>,
}

impl LeaseClock {
    pub fn apply_effects(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        let revision = table.counters().revision;
        self.reached_at.entry(revision).or_insert(now);
        self.ages.record(now, revision);
        self.timers.apply_effects(now, table, effects, &self.ages);
    }

    /// The commands of a leader at this time. Sometimes the node has just restarted, on the same machine or on another one.
    pub fn tick(&mut self, dice: &mut Dice, now: Instant, table: &Table) -> Vec<Command> {
        match dice.below(8) {
            0 => self.timers.reload(now, table, &self.ages),
            1 => self.timers.reload(now, table, &RevisionAges::default()),
            _ => {}
        }
        self.grace_period.tick(now, Some(1));
        let expiries = self.timers.take_due(now, &self.grace_period, &mut 512);
        self.check_expiries(now, table, &expiries);
        let mut commands = Vec::new();
        if !expiries.is_empty() {
            commands.push(Command::ExpireLeases(expiries));
        }
        if dice.once_in(2) {
            commands.push(self.clock_step(now, table));
        }
        commands
    }

    fn check_expiries(&self, now: Instant, table: &Table, expiries: &[(ClaimRef, RenewalNumber)]) {
        for (claim, number) in expiries {
            let timer = table.lease_timer(*claim);
            let timer = timer.filter(|timer| timer.number == *number);
            let timer = timer.unwrap_or_else(|| panic!("{claim:?} has another timer"));
            let age = now.since(self.time_of(timer.renewed_at)).as_millis();
            assert!(
                age >= timer.ttl_ms.into(),
                "{claim:?} ends after {age} ms: {timer:?}"
            );
        }
    }

    fn clock_step(&self, now: Instant, table: &Table) -> Command {
        let since = table.counters().clock_revision;
        let elapsed = now.since(self.time_of(since)).as_millis();
        Command::AdvanceClock {
            since,
            ms: u32::try_from(elapsed).expect("a short test"),
        }
    }

    fn time_of(&self, revision: Revision) -> Instant {
        let (_, at) = self.reached_at.range(revision..).next().expect("reached");
        *at
    }
}
