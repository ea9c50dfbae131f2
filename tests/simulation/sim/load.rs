//! A world without faults whose commits take time and whose frames do not, in steps of a millisecond.

use sidelock_sidecar::cluster_client::codec;
use sidelock_table::command::Command;
use sidelock_table::version::NEWEST;

use crate::world::{PODS, World};

pub const COMMIT_MS: u64 = 6;

impl World {
    pub fn for_load(seed: u64) -> Self {
        Self::for_load_at(seed, NEWEST)
    }

    pub fn for_load_at(seed: u64, table_version: u32) -> Self {
        let mut world = Self::new(seed);
        (world.log.commit_ms, world.log.skips_checks) = (Some(COMMIT_MS), true);
        world.apply(&Command::SetTableVersion(table_version));
        for pod in 0..PODS {
            world.pods[pod].clock_rate_ppm = 0;
            world.pods[pod].clock_offset_ms += 1_000;
            world.connect(pod);
        }
        (0..100).for_each(|_| world.step());
        world
    }

    /// The caller takes the responses.
    pub fn step_under_load(&mut self) {
        for pod in 0..PODS {
            let (now, stream) = (self.clock(pod), self.stream(pod));
            let pod = &mut self.pods[pod];
            while let Some(frame) = pod.manager.take_frame(now, stream) {
                pod.to_core.push_back((self.now, codec::encode(&frame, 0)));
            }
        }
        self.run_node();
        self.now += 1;
        self.commit();
        for pod in 0..PODS {
            self.serve_stream(pod);
            let (now, stream) = (self.clock(pod), self.stream(pod));
            let pod = &mut self.pods[pod];
            pod.manager.advance(now);
            for (_, frame) in pod.to_pod.drain(..) {
                let frame = codec::decode(frame).expect("our own frame");
                pod.manager.receive_frame(now, stream, frame);
            }
            pod.manager.take_records();
        }
    }
}
