//! A cluster without faults whose commits take time, in steps of a millisecond. Requests share log entries, as in
//! `core/sessions/proposer.rs`.

use std::time::Duration;

use sidelock_sidecar::cluster_client::codec;
use sidelock_table::command::{Command, Operation, SequencedOperation};
use sidelock_table::effect::Effect;
use sidelock_table::version::NEWEST;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::v1;

use crate::world::{PODS, World, at};

pub const COMMIT_MS: u64 = 6;

#[derive(Default)]
struct Entry {
    frames: Vec<(usize, v1::SidecarFrame)>,
    /// Only for the decision whether the entry waits.
    commands: Vec<Command>,
}

pub struct LoadedCluster {
    pub world: World,
    pub entries: u64,
    pub joins: u64,
    pub lost_grants: u64,
    next: Entry,
    /// With its hints, and the time of its commit.
    proposed: Option<(Entry, Option<Command>, u64)>,
}

impl LoadedCluster {
    pub fn new(seed: u64) -> Self {
        let mut world = World::new(seed);
        world.apply(&Command::SetTableVersion(NEWEST));
        for pod in 0..PODS {
            world.pods[pod].clock_rate_ppm = 0;
            world.pods[pod].clock_offset_ms += 1_000;
            world.connect(pod);
        }
        (0..100).for_each(|_| world.step());
        Self {
            world,
            entries: 0,
            joins: 0,
            lost_grants: 0,
            next: Entry::default(),
            proposed: None,
        }
    }

    pub fn step(&mut self) {
        (0..PODS).for_each(|pod| self.send_frames(pod));
        self.propose();
        self.world.now += 1;
        self.commit();
        for pod in 0..PODS {
            let (now, stream) = (self.world.clock(pod), self.world.stream(pod));
            let pod = &mut self.world.pods[pod];
            pod.manager.advance(now);
            for (_, frame) in pod.to_pod.drain(..) {
                pod.manager.receive_frame(
                    now,
                    stream,
                    codec::decode(frame).expect("the cluster has no faults"),
                );
            }
            pod.manager.take_records();
        }
    }

    fn send_frames(&mut self, pod: usize) {
        let world = &mut self.world;
        let (now, stream) = (world.clock(pod), world.stream(pod));
        while let Some(frame) = world.pods[pod].manager.take_frame(now, stream) {
            let mut frame = codec::encode(&frame, 0);
            let mut has_polls = false;
            for poll in frame.queries.extract_if(.., |it| command_of(it).is_none()) {
                world.receive_query(pod, poll);
                has_polls = true;
            }
            if has_polls {
                world.answer_queries(pod);
            }
            let operations = frame.operations.iter().map(|it| {
                SequencedOperation::try_from(it.clone()).expect("the cluster has no faults")
            });
            let commands = &mut self.next.commands;
            commands.extend(
                frame
                    .renewals
                    .iter()
                    .map(|it| Command::Renew(vec![(*it).into()])),
            );
            commands.extend(operations.map(Command::Operate));
            commands.extend(frame.queries.iter().filter_map(command_of));
            self.next.frames.push((pod, frame));
        }
    }

    fn propose(&mut self) {
        let World {
            now,
            table,
            hot_locks,
            ..
        } = &mut self.world;
        let commands = &self.next.commands;
        if self.proposed.is_none()
            && !commands.is_empty()
            && hot_locks.linger_time(at(*now), table, commands).is_none()
        {
            let hints = hot_locks.hints(at(*now), table);
            self.proposed = Some((std::mem::take(&mut self.next), hints, *now + COMMIT_MS));
        }
    }

    fn commit(&mut self) {
        let Some((entry, hints, _)) = self.proposed.take_if(|it| it.2 <= self.world.now) else {
            return;
        };
        self.joins += entry.commands.iter().filter(|it| is_claim(it)).count() as u64;
        // Long polls see only the state after the whole entry.
        let polls: Vec<_> = self
            .world
            .pods
            .iter_mut()
            .map(|it| std::mem::take(&mut it.queries))
            .collect();
        let ((), effects) = self.world.in_one_entry(hints, |world| {
            for (pod, frame) in entry.frames {
                world.receive_frame(pod, frame);
            }
        });
        for (pod, polls) in polls.into_iter().enumerate() {
            self.world.pods[pod].queries = polls;
            self.world.answer_queries(pod);
        }
        self.world
            .hot_locks
            .record_commit(Duration::from_millis(COMMIT_MS));
        self.entries += 1;
        let is_lost = |it: &&Effect| matches!(it, Effect::Abandoned { arrival: None, .. });
        self.lost_grants += effects.iter().filter(is_lost).count() as u64;
    }
}

fn is_claim(command: &Command) -> bool {
    match command {
        Command::Operate(it) => matches!(
            it.operation,
            Operation::Acquire(_) | Operation::AcquireReserved { .. } | Operation::Delegate { .. }
        ),
        other => matches!(other, Command::Take(_)),
    }
}

/// `None` for a read.
fn command_of(query: &v1::Query) -> Option<Command> {
    let Some(v1::query::Query::Durable(request)) = query.query.clone() else {
        panic!("the apps read no locks");
    };
    match DurableRequest::try_from(request).expect("the cluster has no faults") {
        DurableRequest::Get { .. } => None,
        DurableRequest::Take(take) => Some(Command::Take(take)),
        DurableRequest::Release(release) => Some(Command::ReleaseDurable(release)),
        DurableRequest::Renew { .. } => Some(Command::RenewLeases(Vec::new())),
        other => panic!("no app sends {other:?}"),
    }
}
