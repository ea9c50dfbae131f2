//! Many simulated sidecars in separate processes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use sidelock::platform::runtime_thread::NICE_STEP;

use crate::peers::process::{Process, wait_for};
use crate::peers::scratch;

/// Sidecars for each process. Each sidecar has three connections.
const IN_PROCESS_MAX: usize = 2_500;

pub struct Fleet {
    processes: Vec<Process>,
    folder: tempfile::TempDir,
}

/// The counts of all processes together.
#[derive(Debug, Default)]
pub struct Seen {
    pub attached: u64,
    pub acknowledged: u64,
    pub failed_connects: u64,
    pub lost: u64,
    pub jeopardies: u64,
    /// The longest time for which a process was late with its own work.
    pub delay_max_ms: u64,
}

impl Fleet {
    /// Waits until all sidecars have a session.
    pub async fn start(cores: &[String], sidecars: usize, more: &[String]) -> anyhow::Result<Self> {
        let folder = scratch("fleet")?;
        let mut processes = Vec::new();
        let count = sidecars.div_ceil(IN_PROCESS_MAX);
        for place in 0..count {
            let share = (sidecars / count).to_string();
            // The priority of the nodes' threads for sidecars, which would otherwise get the smaller share of the processors.
            let mut command = Command::new("nice");
            command
                .args(["-n", &NICE_STEP.to_string()])
                .arg(std::env::current_exe()?)
                .args(["sessions", "--core", &cores.join(","), "--count", &share])
                .args(more);
            let name = place.to_string();
            processes.push(Process::start(folder.path(), &name, &mut command)?);
        }
        let fleet = Self { processes, folder };
        let wanted = u64::try_from(sidecars / count * count)?;
        // Saturated processors make the start slow, so only a lack of progress is a failure.
        let mut attached = 0;
        while attached < wanted {
            wait_for("a session for each sidecar", async || {
                tokio::time::sleep(Duration::from_millis(500)).await;
                let before = attached;
                attached = fleet.seen().map_or(before, |seen| seen.attached);
                attached > before
            })
            .await
            .with_context(|| format!("{:?}", fleet.seen()))?;
        }
        Ok(fleet)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    pub fn seen(&self) -> anyhow::Result<Seen> {
        let mut all = Seen::default();
        for place in 0..self.processes.len() {
            all.add(self.folder.path(), place)?;
        }
        Ok(all)
    }
}

impl Seen {
    /// Reads the last complete line of a process.
    fn add(&mut self, folder: &Path, place: usize) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(folder.join(format!("{place}.log")))?;
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let line = whole.lines().next_back().context("no line yet")?;
        let seen: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        let of = |name: &str| seen[name].as_u64().unwrap_or(0);
        self.attached += of("attached");
        self.acknowledged += of("acknowledged");
        self.failed_connects += of("failed_connects");
        self.lost += of("lost");
        self.jeopardies += of("jeopardies");
        self.delay_max_ms = self.delay_max_ms.max(of("delay_max_ms"));
        Ok(())
    }
}
