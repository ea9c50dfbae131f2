//! The leader of the cluster, with the real lock table and the real timers. Checks that no session expires earlier than its
//! TTL after its last renewal.

use rand::Rng;
use sidelock_table::claim::EndCause;
use sidelock_table::command::{Command, OpenSession, Renewal, SequencedOperation};
use sidelock_table::effect::Effect;
use sidelock_table::reply::{RenewalReply, Reply, SequencedReply};
use sidelock_timers::expiry_timers::TICK_INTERVAL;
use sidelock_timers::sweeper::Backlog;
use sidelock_wire::{convert, v1};

use crate::settings::TTL_MS;
use crate::world::{PODS, World, at};

impl World {
    /// Makes one log entry of the hints and all commands that `apply` applies. Also returns the effects.
    pub fn in_one_entry<R>(
        &mut self,
        hints: Option<Command>,
        apply: impl FnOnce(&mut Self) -> R,
    ) -> (R, Vec<Effect>) {
        self.index += 1;
        self.entry_effects = Some(Vec::new());
        if let Some(hints) = hints {
            self.apply(&hints);
        }
        let result = apply(self);
        let effects = self.entry_effects.take().expect("it was set above");
        self.hot_locks
            .apply_effects(at(self.now), &self.table, &effects);
        (result, effects)
    }

    pub fn apply(&mut self, command: &Command) -> Reply {
        let Some(entry_effects) = &mut self.entry_effects else {
            let hints = self.hot_locks.hints(at(self.now), &self.table);
            return self.in_one_entry(hints, |world| world.apply(command)).0;
        };
        let (reply, effects) = self.table.apply(self.index, command);
        entry_effects.extend_from_slice(&effects);
        self.listings.step(&self.table, &effects);
        self.expiry
            .apply_effects(at(self.now), &self.table, &effects);
        self.applied
            .record(at(self.now), self.table.counters().revision);
        self.leases
            .apply_effects(at(self.now), &self.table, &effects, &self.applied);
        for effect in &effects {
            match effect {
                Effect::Recalled { .. } => self.coverage.recalls += 1,
                Effect::StartSessionTimer { session, .. } => {
                    self.renewed.insert(*session, self.now);
                }
                Effect::SessionEnded {
                    session,
                    cause: EndCause::SessionExpired,
                } => {
                    let age = self.now - self.renewed[session];
                    assert!(
                        age >= TTL_MS,
                        "at {}: session {session} expired {age} ms after its renewal",
                        self.now
                    );
                }
                _ => {}
            }
            let Some((session, event)) = convert::encode_event(effect) else {
                continue;
            };
            let pod = self
                .pods
                .iter()
                .position(|pod| pod.session == Some(session));
            if let Some(pod) = pod {
                let frame = v1::CoreFrame {
                    events: vec![event],
                    ..v1::CoreFrame::default()
                };
                self.send_to_pod(pod, frame);
            }
        }
        reply
    }

    /// The leader handles a frame, as `core/sessions/sidecar_stream.rs` does.
    pub fn receive_frame(&mut self, pod: usize, frame: v1::SidecarFrame) {
        for renewal in frame.renewals {
            let renewal = Renewal::from(renewal);
            if self.pods[pod].session != Some(renewal.session) {
                continue;
            }
            let Reply::Renewed(replies) = self.apply(&Command::Renew(vec![renewal])) else {
                panic!("unexpected reply to a renewal")
            };
            let reply: &RenewalReply = &replies[0];
            let reply = convert::encode_renewal_reply(renewal.session, renewal.number, reply);
            let frame = v1::CoreFrame {
                renewals: vec![reply],
                ..v1::CoreFrame::default()
            };
            self.send_to_pod(pod, frame);
        }
        if let Some(open) = frame.open {
            let open = OpenSession::try_from(open).expect("our own frame");
            let Reply::SessionOpened { session, .. } = self.apply(&Command::OpenSession(open))
            else {
                panic!("unexpected reply to the opening of a session")
            };
            self.detach(pod);
            self.pods[pod].session = Some(session);
            self.expiry.record_attach(session);
            let attachment = self.table.session_snapshot(session).expect("it is open");
            let frame = v1::CoreFrame {
                attached: Some((&attachment).into()),
                ..v1::CoreFrame::default()
            };
            self.send_to_pod(pod, frame);
        }
        for operation in frame.operations {
            let operate = SequencedOperation::try_from(operation).expect("our own frame");
            let seq = operate.seq;
            let reply = if self.pods[pod].session == Some(operate.session) {
                match self.apply(&Command::Operate(operate)) {
                    Reply::Operated(reply) => reply,
                    other => panic!("unexpected reply to an operation: {other:?}"),
                }
            } else {
                SequencedReply::UnknownSession
            };
            let frame = v1::CoreFrame {
                replies: vec![convert::encode_operation_reply(seq, &reply)],
                ..v1::CoreFrame::default()
            };
            self.send_to_pod(pod, frame);
        }
        for query in frame.queries {
            self.receive_query(pod, query);
        }
        self.answer_queries(pod);
    }

    /// The leader proposes the commands of its timers, and applies earlier proposals. Renewals may be applied in between.
    pub fn run_leader(&mut self) {
        if self.next_tick <= self.now {
            self.next_tick = self.now + u64::try_from(TICK_INTERVAL.as_millis()).expect("short");
            let mut commands = self.expiry.tick(at(self.now), Some(self.term));
            let mut backlog = Backlog {
                table: &self.table,
                expiry: &mut self.expiry,
                leases: &mut self.leases,
                applied: &self.applied,
                watched_after: &|_, _| Vec::new(),
            };
            commands.extend(self.sweeper.step(at(self.now), &mut backlog));
            for command in commands {
                let due = self.now + self.rng.random_range(0..200);
                self.proposed.push_back((due, command));
            }
        }
        while let Some((due, _)) = self.proposed.front()
            && *due <= self.now
            && let Some((_, command)) = self.proposed.pop_front()
        {
            self.apply(&command);
        }
    }

    /// Elects another leader. All streams end, and the timers start again.
    pub fn elect(&mut self) {
        self.term += 1;
        for pod in 0..PODS {
            self.cut(pod);
        }
        self.proposed.clear();
        self.expiry.reload(at(self.now), &self.table);
        self.coverage.elections += 1;
    }
}
