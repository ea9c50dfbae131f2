//! Keeps the nodes that a sidecar has discovered in its state directory, because the configured ones may be gone at its next
//! start.
//!
//! The file has a line with the configured addresses, one with the id of the cluster, and one for each discovered address. It
//! counts only while the same addresses are configured, so a change of `--core` and a restart forget it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::connection::StreamHost;
use sidelock_platform::{detached, private_files};

const FILE_NAME: &str = "nodes";

#[derive(Debug)]
pub struct RememberedNodes {
    path: PathBuf,
    configured: String,
    pub cluster_id: String,
    pub addresses: Vec<String>,
}

impl RememberedNodes {
    /// What an earlier process has saved in `dir`, or no nodes. Blocks on the disk.
    pub fn load(dir: &Path, configured: &[String]) -> Self {
        let (path, configured) = (dir.join(FILE_NAME), configured.join(","));
        let saved = std::fs::read_to_string(&path).unwrap_or_default();
        let valid = saved.strip_prefix(&format!("{configured}\n"));
        let mut lines = valid.unwrap_or_default().lines().map(str::to_owned);
        Self {
            path,
            configured,
            cluster_id: lines.next().unwrap_or_default(),
            addresses: lines.collect(),
        }
    }

    /// Saves the discovered nodes whenever they change. Never returns.
    pub async fn keep_saved<H: StreamHost>(mut self, host: Arc<H>) {
        loop {
            let changed = host.links().wait_for(|| {
                let addresses = host.node_directory().discovered_addresses()?;
                let cluster_id = host.cluster_identity().id();
                let is_same = addresses == self.addresses
                    && (addresses.is_empty() || *cluster_id == self.cluster_id);
                (!is_same).then(|| (cluster_id.to_string(), addresses))
            });
            (self.cluster_id, self.addresses) = changed.await;
            let lines = [&self.configured, &self.cluster_id]
                .into_iter()
                .chain(&self.addresses);
            let text: String = lines.flat_map(|line| [line, "\n"]).collect();
            let path = self.path.clone();
            let saved = detached::run(move || private_files::replace(&path, text.as_bytes()));
            if let Err(error) = saved.await.flatten() {
                tracing::warn!(file = %self.path.display(), %error, "cannot save the discovered nodes; a restart forgets them");
            }
        }
    }
}
