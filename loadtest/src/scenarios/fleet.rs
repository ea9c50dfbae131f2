//! Many simulated sidecars in separate processes.

use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use sidelock::platform::runtime_thread::NICE_STEP;

use crate::peers::certificates::Subject;
use crate::peers::process::{Process, wait_for};
use crate::peers::scratch;
use crate::peers::sidelock::Cluster;

/// Sidecars for each process. Each sidecar has three connections.
const IN_PROCESS_MAX: usize = 2_500;

pub struct Fleet {
    processes: Vec<Process>,
    folder: tempfile::TempDir,
    size: u64,
}

/// The counts of one process, or of all together.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Seen {
    pub attached: u64,
    pub holding: u64,
    /// Sidecars that no longer have their first session.
    pub lost: usize,
    /// How often a safe deadline has passed.
    pub jeopardies: f64,
    /// The longest time for which a process was late with its own work.
    pub delay_max: Duration,
}

impl Fleet {
    /// Waits until all sidecars have a session.
    pub async fn start(cluster: &Cluster, sidecars: usize) -> anyhow::Result<Self> {
        let folder = scratch("fleet")?;
        let mut processes = Vec::new();
        let count = sidecars.div_ceil(IN_PROCESS_MAX);
        for place in 0..count {
            let (cores, share) = (cluster.cores().join(","), (sidecars / count).to_string());
            // The priority of the nodes' threads for sidecars, which would otherwise get the smaller share of the processors.
            let mut command = Command::new("nice");
            command
                .args(["-n", &NICE_STEP.to_string()])
                .arg(std::env::current_exe()?)
                .args(["sessions", "--core", &cores, "--count", &share]);
            if let Some(certificates) = cluster.certificates() {
                let files = Subject::Client.files(certificates.folder());
                command.arg("--tls").args(files);
            }
            let name = place.to_string();
            processes.push(Process::start(folder.path(), &name, &mut command)?);
        }
        let size = u64::try_from(sidecars / count * count)?;
        let fleet = Self {
            processes,
            folder,
            size,
        };
        fleet
            .wait_for_all("a session for each sidecar", |seen| seen.attached)
            .await?;
        Ok(fleet)
    }

    /// Waits until each sidecar holds a lock.
    pub async fn hold(&self) -> anyhow::Result<()> {
        for process in &self.processes {
            process.signal(Signal::USR1);
        }
        self.wait_for_all("a lock for each sidecar", |seen| seen.holding)
            .await
    }

    /// Saturated processors make this slow, so only a lack of progress is a failure.
    async fn wait_for_all(&self, what: &str, count: fn(Seen) -> u64) -> anyhow::Result<()> {
        let mut done = 0;
        while done < self.size {
            wait_for(what, async || {
                tokio::time::sleep(Duration::from_millis(500)).await;
                let before = done;
                done = self.seen().map_or(before, count);
                done > before
            })
            .await
            .with_context(|| format!("{:?}", self.seen()))?;
        }
        Ok(())
    }

    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    pub fn seen(&self) -> anyhow::Result<Seen> {
        let mut all = Seen::default();
        for place in 0..self.processes.len() {
            let seen = self.last_line(place)?;
            all.attached += seen.attached;
            all.holding += seen.holding;
            all.lost += seen.lost;
            all.jeopardies += seen.jeopardies;
            all.delay_max = all.delay_max.max(seen.delay_max);
        }
        Ok(all)
    }

    fn last_line(&self, place: usize) -> anyhow::Result<Seen> {
        let text = std::fs::read_to_string(self.folder.path().join(format!("{place}.log")))?;
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let line = whole.lines().next_back().context("no line yet")?;
        serde_json::from_str(line).with_context(|| line.to_owned())
    }
}
