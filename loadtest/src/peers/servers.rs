//! Three servers that replicate their data: addresses and processes.

use super::certificates::Certificates;
use super::process::Process;
use super::running_system::{Access, RunningSystem};

pub struct Servers {
    pub processes: Vec<Process>,
    /// The URL of the leader, or of all servers.
    pub url: String,
    pub version: String,
    /// The servers write to this folder, so it is dropped after them.
    pub _folder: tempfile::TempDir,
    pub _certificates: Option<Certificates>,
}

impl RunningSystem for Servers {
    fn url(&self, _access: Access) -> String {
        self.url.clone()
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        let pids = self.processes.iter().map(Process::pid);
        pids.map(|pid| ("server", pid)).collect()
    }

    fn version(&self) -> String {
        self.version.clone()
    }
}
