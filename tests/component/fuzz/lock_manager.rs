//! Random frames of a cluster go to a lock manager that has claims.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use sidelock::platform::clock::Instant;
use sidelock::sidecar::cluster_client::codec;
use sidelock::sidecar::ids::StreamRef;
use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::sidecar::recovery::record::SavedState;
use sidelock::sidecar::recovery::record_codec;
use sidelock::wire::v1;

use crate::cluster_frames::{self, ReceivedFrames};
use crate::dice::Dice;
use crate::{fuzz, saved_records};

const STEPS_MAX: usize = 60;

#[test]
fn random_bytes_of_a_node_are_decoded_or_refused() {
    fuzz!(100_000, |dice: Dice| {
        let frame = v1::CoreFrame::decode(dice.rest());
        drop(frame.map(codec::decode));
    });
}

#[test]
fn no_frame_of_a_node_panics_the_lock_manager() {
    fuzz!(400, |dice: Dice| play(dice, false));
}

#[test]
fn no_greatest_possible_number_panics_the_lock_manager() {
    fuzz!(500, |dice: Dice| play(dice, true));
}

fn play(mut dice: Dice, extreme_numbers: bool) {
    let mut setup = Setup::new();
    setup.received.extreme_numbers = extreme_numbers;
    for _ in 0..STEPS_MAX {
        if dice.is_empty() {
            break;
        }
        setup.step(&mut dice);
    }
}

struct Setup {
    lock_manager: LockManager,
    now: Instant,
    stream: StreamRef,
    received: ReceivedFrames,
    saved: SavedState,
}

impl Setup {
    fn new() -> Self {
        let now = Instant::from_boot(Duration::from_secs(1_000));
        let mut setup = Self {
            lock_manager: LockManager::new(saved_records::config(), now),
            now,
            stream: StreamRef { node: 0, number: 0 },
            received: ReceivedFrames::default(),
            saved: SavedState::default(),
        };
        setup.connect();
        setup.handle_outputs();
        let attached = v1::Attached {
            session: cluster_frames::SESSION,
            generation: 1,
            ttl_ms: 10_000,
            ..v1::Attached::default()
        };
        setup.receive(v1::CoreFrame {
            attached: Some(attached),
            ..v1::CoreFrame::default()
        });
        setup.handle_outputs();
        setup
    }

    fn step(&mut self, dice: &mut Dice) {
        self.lock_manager.advance(self.now);
        let id = saved_records::claim_id(dice);
        let now = self.now;
        match dice.below(16) {
            0..=3 => drop(self.lock_manager.claim(
                now,
                id,
                saved_records::claim_request(dice),
                Arc::from(""),
            )),
            4 => drop(self.lock_manager.release(now, &id)),
            5 => {
                let value = dice.once_in(2).then(|| Arc::from("v"));
                drop(self.lock_manager.renew_by_id(now, &id, None, value));
            }
            6 => {
                let ms = dice.pick(&[1, 100, 1_000, 4_000, 70_000]);
                self.now = now + Duration::from_millis(ms);
            }
            7 if dice.once_in(4) => {
                self.lock_manager.remove_stream(now, self.stream);
                self.connect();
            }
            7 if dice.once_in(4) => self.restart(),
            7 if dice.once_in(16) => self.lock_manager.start_drain(now),
            _ => {
                let mut bytes = cluster_frames::frame(dice, &mut self.received).encode_to_vec();
                if self.received.extreme_numbers && dice.once_in(4) {
                    dice.mangle(&mut bytes);
                }
                if let Ok(frame) = v1::CoreFrame::decode(&*bytes) {
                    self.receive(frame);
                }
            }
        }
        self.handle_outputs();
    }

    fn connect(&mut self) {
        self.stream.number += 1;
        self.lock_manager.add_stream(self.now, self.stream);
        self.receive(v1::CoreFrame {
            leader: Some(v1::Leader {
                id: 1,
                term: 1,
                serving: true,
                ..v1::Leader::default()
            }),
            ..v1::CoreFrame::default()
        });
    }

    fn receive(&mut self, frame: v1::CoreFrame) {
        if let Ok(frame) = codec::decode(frame) {
            self.lock_manager.advance(self.now);
            self.lock_manager
                .receive_frame(self.now, self.stream, frame);
        }
    }

    /// Takes everything that the lock manager wants to send or store, as its driver does after each step.
    fn handle_outputs(&mut self) {
        self.lock_manager.advance(self.now);
        for record in self.lock_manager.take_records() {
            let read = record_codec::decode(record_codec::encode(&record));
            assert!(read.as_ref() == Some(&record) || self.received.extreme_numbers);
            self.saved.apply(record);
        }
        while let Some(frame) = self.lock_manager.take_frame(self.now, self.stream) {
            let seqs = frame.operations.iter().map(|operate| operate.seq.0);
            self.received.seqs.extend(seqs);
            let renewals = frame.renewals.iter().map(|renewal| renewal.number.0);
            self.received.renewals.extend(renewals);
            let calls = frame.calls.iter().map(|call| call.id);
            let queries = frame.queries.iter().map(|query| query.id);
            self.received.queries.extend(calls.chain(queries));
        }
        drop(self.lock_manager.take_responses());
        assert_ne!(
            self.lock_manager.next_wake(self.now),
            Some(Instant::default())
        );
        drop(self.lock_manager.list_claims(self.now, 100, None));
    }

    fn restart(&mut self) {
        let saved = std::mem::take(&mut self.saved);
        self.lock_manager = LockManager::resume(saved_records::config(), saved, self.now);
        for record in self.lock_manager.snapshot_records(self.now) {
            self.saved.apply(record);
        }
        self.connect();
    }
}
