//! Pauses rollouts while a node is down.
//!
//! With `podManagementPolicy: Parallel`, Kubernetes restarts the next pod even if one with a lower number is down. The strategy
//! `OnDelete` prevents that. It is not permanent, because `helm --wait` and `kubectl rollout status` do not follow it.

use std::time::Duration;

use serde_json::{Value, json};

use super::kubernetes::{Kind, Kubernetes};
use super::workload::{PAUSED_ANNOTATION, Updates, Workload};
use sidelock_admin_client::exit::Failure;
use sidelock_platform::clock::Instant;

/// Somebody may start a rollout without Helm at any time. But a short restart is no reason to pause.
const DOWN_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    Check,
    /// The template of the pods is about to change.
    Upgrade,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RolloutAction {
    Pause,
    Resume,
    /// Gives the new template to a node that is down anyway. That may be what repairs it.
    Update(u16),
}

#[derive(Default)]
pub struct RolloutGuard {
    down_since: Option<Instant>,
}

impl RolloutGuard {
    pub fn next(
        &mut self,
        workload: &Workload,
        occasion: Occasion,
        now: Instant,
    ) -> Option<RolloutAction> {
        let down = workload.down_nodes();
        // Without a leader no node is ready, so readiness shows which ones are broken only while there is a majority.
        let has_majority = 2 * down.len() < usize::from(workload.replicas);
        let is_timed = !down.is_empty() && has_majority && !workload.is_rolling;
        self.down_since = is_timed.then(|| self.down_since.unwrap_or(now));
        match workload.updates {
            Updates::Manual => None,
            Updates::Paused if down.is_empty() => Some(RolloutAction::Resume),
            Updates::Paused => {
                let broken = down.into_iter().find(|node| is_outdated(workload, *node));
                broken.filter(|_| has_majority).map(RolloutAction::Update)
            }
            Updates::Rolling => {
                let lowest = *down.first()?;
                // A rollout goes from the highest pod to the lowest, so it cannot have stopped this one.
                let is_unfinished = |node| !workload.is_ready(node) || is_outdated(workload, node);
                let is_out_of_turn = (lowest + 1..=workload.replicas).any(is_unfinished);
                let is_unsafe = occasion == Occasion::Upgrade && has_majority
                    || workload.is_rolling && is_out_of_turn
                    || self
                        .down_since
                        .is_some_and(|since| now.since(since) >= DOWN_MAX);
                is_unsafe.then_some(RolloutAction::Pause)
            }
        }
    }
}

fn is_outdated(workload: &Workload, node: u16) -> bool {
    workload.pods.get(&node).is_some_and(|pod| pod.is_outdated)
}

pub async fn apply(
    kubernetes: &Kubernetes,
    workload: &Workload,
    action: RolloutAction,
) -> Result<(), Failure> {
    let set_strategy = async |mark: Option<&str>, strategy: Value| {
        let patch = json!({
            "metadata": {"annotations": {PAUSED_ANNOTATION: mark}},
            "spec": {"updateStrategy": strategy},
        });
        kubernetes
            .patch(Kind::StatefulSet, &workload.name, &patch)
            .await
    };
    match action {
        RolloutAction::Pause => {
            set_strategy(
                Some("true"),
                json!({"type": "OnDelete", "rollingUpdate": null}),
            )
            .await?;
            tracing::warn!(nodes = ?workload.down_nodes(), "rollouts paused: nodes are not ready");
        }
        RolloutAction::Resume => {
            set_strategy(
                None,
                json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}),
            )
            .await?;
            tracing::info!("rollouts continue: all nodes are ready");
        }
        RolloutAction::Update(node) => {
            let pod = workload.pod_name(node);
            kubernetes
                .delete(Kind::Pod, &pod, &workload.pods[&node].uid)
                .await?;
            tracing::info!(pod, "updating a pod first, because it is not ready");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::workload::Pod;
    use super::RolloutAction::{Pause, Resume, Update};
    use super::*;

    /// One letter for each pod: `n` has the new template, `o` the old one, and capitals are ready. `-` is missing.
    fn workload(pods: &str, updates: Updates) -> Workload {
        let pod = |letter: char| Pod {
            is_ready: letter.is_uppercase(),
            is_outdated: letter.eq_ignore_ascii_case(&'o'),
            ..Pod::default()
        };
        let present = (1..).zip(pods.chars()).filter(|(_, letter)| *letter != '-');
        Workload {
            replicas: pods.len().try_into().unwrap(),
            is_rolling: pods.contains(['o', 'O']),
            updates,
            pods: present.map(|(node, letter)| (node, pod(letter))).collect(),
            ..Workload::default()
        }
    }

    #[test]
    fn a_rollout_pauses_only_if_it_could_stop_a_second_node() {
        for (pods, updates, occasion, expected) in [
            ("NNN", Updates::Rolling, Occasion::Upgrade, None),
            ("OOn", Updates::Rolling, Occasion::Check, None),
            ("O-N", Updates::Rolling, Occasion::Check, None),
            ("oOO", Updates::Rolling, Occasion::Check, Some(Pause)),
            ("-On", Updates::Rolling, Occasion::Check, Some(Pause)),
            ("nNN", Updates::Rolling, Occasion::Check, None),
            ("nNN", Updates::Rolling, Occasion::Upgrade, Some(Pause)),
            ("nnn", Updates::Rolling, Occasion::Upgrade, None),
            ("oOO", Updates::Manual, Occasion::Upgrade, None),
            ("oOO", Updates::Paused, Occasion::Check, Some(Update(1))),
            ("nOO", Updates::Paused, Occasion::Check, None),
            ("ooo", Updates::Paused, Occasion::Check, None),
            ("NOO", Updates::Paused, Occasion::Check, Some(Resume)),
        ] {
            let action = RolloutGuard::default().next(
                &workload(pods, updates),
                occasion,
                Instant::default(),
            );
            assert_eq!(action, expected, "{pods} {updates:?} {occasion:?}");
        }
    }

    #[test]
    fn a_node_that_stays_down_pauses_later_rollouts() {
        let mut guard = RolloutGuard::default();
        let mut check = |pods, seconds| {
            let now = Instant::default() + Duration::from_secs(seconds);
            guard.next(&workload(pods, Updates::Rolling), Occasion::Check, now)
        };
        assert_eq!(check("nNN", 0), None);
        assert_eq!(check("NNN", 20), None);
        assert_eq!(check("nNN", 30), None);
        assert_eq!(check("nNN", 59), None);
        assert_eq!(check("nNN", 60), Some(Pause));
    }
}
