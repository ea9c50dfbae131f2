//! The keeper's main loop: checks the cluster whenever the StatefulSet or one of its pods changes.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::kubernetes::Kubernetes;
use super::membership;
use super::nodes::Nodes;
use super::retry::ProblemLog;
use super::rollout::{self, Occasion, RolloutGuard};
use super::volumes::VolumeArgs;
use super::workload::{Workload, WorkloadArgs};
use sidelock_admin_client::exit::Failure;
use sidelock_platform::clock::{BootClock, Clock};

/// Time between two checks while nothing is left to do. Kubernetes does not report what operators change in the cluster itself.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

pub struct Reconciler<'a> {
    pub kubernetes: &'a Kubernetes,
    pub nodes: &'a Nodes,
    pub workload: &'a WorkloadArgs,
    pub volumes: &'a VolumeArgs,
    pub guards_rollouts: bool,
}

impl Reconciler<'_> {
    /// Never returns. A change of the members can take minutes, so rollouts are guarded by a loop of their own.
    pub async fn run(&self, period: Duration) {
        let (mut guard, mut of_rollouts) = (RolloutGuard::default(), ProblemLog::default());
        let rollouts = async |workload: &Workload| {
            let applied = match guard.next(workload, Occasion::Check, BootClock.now()) {
                Some(action) => rollout::apply(self.kubernetes, workload, action).await,
                None => Ok(()),
            };
            of_rollouts
                .record("cannot guard rollouts", applied)
                .is_some()
        };
        let (mut of_members, mut of_volumes) = (ProblemLog::default(), ProblemLog::default());
        let members = async |workload: &Workload| {
            // If the storage class cannot expand volumes, trying more often does not help.
            let grown = self.volumes.grow(self.kubernetes, workload).await;
            of_volumes.record("cannot grow the volumes", grown);
            let resized = self.resize(workload).await;
            of_members
                .record("the cluster does not match the StatefulSet", resized)
                .is_some()
        };
        match self.guards_rollouts {
            true => _ = tokio::join!(self.repeat(period, rollouts), self.repeat(period, members)),
            false => self.repeat(period, members).await,
        }
    }

    /// `check` returns whether nothing is left to do.
    async fn repeat(&self, period: Duration, mut check: impl AsyncFnMut(&Workload) -> bool) {
        let mut problems = ProblemLog::default();
        loop {
            let read = self.workload.read(self.kubernetes).await;
            let Some((workload, [set, pods])) =
                problems.record("cannot read the StatefulSet", read)
            else {
                sleep(period).await;
                continue;
            };
            let is_idle = match workload {
                Some(workload) => check(&workload).await && workload.down_nodes().is_empty(),
                None => true,
            };
            let changed = async {
                tokio::select! {
                    () = self.kubernetes.wait_for_change(&set) => {}
                    () = self.kubernetes.wait_for_change(&pods) => {}
                }
            };
            let longest = if is_idle {
                IDLE_PERIOD.max(period)
            } else {
                period
            };
            timeout(longest, changed).await.ok();
        }
    }

    async fn resize(&self, workload: &Workload) -> Result<(), Failure> {
        // A StatefulSet that is scaled to 0 only pauses the cluster. All nodes stay members.
        if workload.replicas == 0 {
            return Ok(());
        }
        let status = membership::resize(self.nodes, workload).await?;
        let volumes = self.volumes;
        volumes
            .delete_removed(self.kubernetes, self.nodes, workload, &status)
            .await?;
        membership::check_complete(&status, workload.replicas)
    }
}
