//! One run: starts Sidelock and the apps, injects the fault, heals it, and waits for the recovery.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use sidelock::platform::clock;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::faults::cause::{Cause, Delay, DiskCall, Role};
use sidelock_testkit::faults::rows::Row;
use sidelock_testkit::faults::site::Site;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use crate::apps::Apps;
use crate::client::{Client, Kind, LEASE_MS, now_ms};
use crate::deployment::{self, Monitor};
use crate::verdict::{Observation, Verdict};
use crate::{Args, Fallible};

/// The longest wait for the start or the recovery.
const WAIT_MAX: Duration = Duration::from_secs(45);
const POLL_EVERY: Duration = Duration::from_millis(400);
/// Holders go on for this long after the recovery, so that they notice a claim that has ended.
const AFTERMATH: Duration = Duration::from_secs(2);
/// Far less than any jump of a clock, and more than a run takes.
const CLOCK_TOLERANCE_S: i64 = 600;

struct Run {
    site: Site,
    causes: Vec<Cause>,
    monitor: Monitor,
    clients: Vec<Client>,
    _cluster: TestCluster,
}

pub fn run(args: &Args, rows: &[&'static Row], dir: &Path) -> Fallible<Verdict> {
    let causes: Vec<Cause> = rows.iter().flat_map(|row| row.causes).copied().collect();
    let site = Site::create(dir, &causes)?;
    let observation = tokio::runtime::Runtime::new()?.block_on(async {
        let run = Run::start(args, site, causes, dir).await?;
        run.observe(args).await
    })?;
    Ok(Verdict::new(args, rows, &observation))
}

impl Run {
    async fn start(args: &Args, mut site: Site, causes: Vec<Cause>, dir: &Path) -> Fallible<Self> {
        let nodes = args.old_nodes.as_ref().unwrap_or(&args.sidelock);
        let sidecars = args.old_sidecars.as_ref().unwrap_or(&args.sidelock);
        let cluster = deployment::start_nodes(&mut site, nodes, dir)?;
        let monitor = Monitor::new(&site, &cluster)?;
        until("ready nodes", async || monitor.all_ready().await).await?;
        Ok(Self {
            clients: deployment::start_sidecars(&mut site, &cluster, sidecars, dir)?,
            site,
            causes,
            monitor,
            _cluster: cluster,
        })
    }

    async fn observe(mut self, args: &Args) -> Fallible<Observation> {
        let span = Duration::from_secs(args.seconds);
        let apps = Apps::start(&self.clients);
        // Sidecars of earlier releases commit the commands of a connection one after the other.
        if args.old_sidecars.is_none() {
            apps.share_connection(&self.clients[0]);
        }
        let is_busy = async || apps.all_hold() && apps.all_granted_since(0);
        let started = until("first grants", is_busy).await;
        started.map_err(|why| format!("{why}: {:?}", apps.record().refusals))?;
        let first = self.monitor.leaders().await.into_iter().max();
        let (term, leader) = first.ok_or("no leader before the fault")?;
        let stop = CancellationToken::new();
        let leaders = tokio::spawn(watch_leaders(self.monitor.clone(), stop.clone()));

        let began_at = now_ms();
        block_in_place(|| self.site.inject(leader, span))?;
        let (sidecar_times, leader_readiness) =
            tokio::join!(self.read_clocks(), self.monitor.get(leader, "/readyz"));
        block_in_place(|| self.site.heal())?;
        let healed_at = now_ms();

        let recovery = self.recover(&apps, healed_at).await;
        tokio::time::sleep(AFTERMATH).await;
        stop.cancel();
        let ended_at = now_ms();
        let mut leaders = leaders.await?;
        leaders.retain(|later, _| *later > term);
        Ok(Observation {
            record: apps.finish().await,
            began_at,
            healed_at,
            ended_at,
            first_leader: leader,
            later_leaders: leaders.into_values().collect(),
            is_first_leader_unready: matches!(leader_readiness, Some((503, _))),
            recovery: recovery.map_err(|why| why.to_string()),
            evidence: self.evidence(&sidecar_times).await?,
            crashed: self.crashed()?,
        })
    }

    async fn recover(&self, apps: &Apps, healed_at: u64) -> Fallible<()> {
        let has_grants = async || apps.all_granted_since(healed_at);
        until("grants of all kinds", has_grants).await?;
        until("ready nodes", async || self.monitor.all_ready().await).await?;
        let is_direct = async || !self.monitor.has_tunnels().await;
        until("the return to the direct way", is_direct).await
    }

    /// Returns the times of the sidecars, and makes the leader record its own time in the history of a lock.
    async fn read_clocks(&self) -> Vec<Option<i64>> {
        if !self.causes.iter().any(|it| matches!(it, Cause::Clock(..))) {
            return Vec::new();
        }
        let claim = self.clients[0].take(Kind::Durable, "clock", LEASE_MS);
        claim.await.ok();
        futures::future::join_all(self.clients.iter().map(Client::time)).await
    }

    async fn leader_time(&self) -> Option<i64> {
        let history = self.clients[0].get("/v1/locks/clock/history").await?;
        let mut records = history["items"].as_array()?.iter();
        let time = records.next_back()?["time"].as_str()?;
        let date = Command::new("date").args(["+%s", "-d", time]).output();
        let seconds = String::from_utf8(date.ok()?.stdout).ok()?;
        seconds.trim().parse().ok()
    }

    /// For each cause but a kill, whether Sidelock has met it.
    async fn evidence(&self, sidecar_times: &[Option<i64>]) -> Fallible<Vec<(Cause, bool)>> {
        let mut evidence = Vec::new();
        for (cause, hits) in self.site.hits()? {
            evidence.push((cause, hits > 0 && self.shows_in_metrics(cause).await));
        }
        let now = i64::try_from(clock::unix_nanos() / 1_000_000_000)?;
        for cause in &self.causes {
            if let Cause::Clock(roles, by) = cause {
                let times = match roles.contains(&Role::Clients) {
                    true => sidecar_times.to_vec(),
                    false => vec![self.leader_time().await],
                };
                let has_jumped = |time: i64| (time - now - by).abs() < CLOCK_TOLERANCE_S;
                evidence.push((*cause, times.iter().all(|it| it.is_some_and(has_jumped))));
            }
        }
        Ok(evidence)
    }

    async fn shows_in_metrics(&self, cause: Cause) -> bool {
        let Cause::Slow(_, DiskCall::Sync, Delay { min_ms, .. }) = cause else {
            return true;
        };
        let least = Duration::from_millis(min_ms.min(LEASE_MS / 5)).as_secs_f64();
        let nodes = self.monitor.metrics().await;
        let mut sums = nodes
            .iter()
            .map(|it| it.value("sidelock_log_sync_seconds_sum"));
        sums.any(|sum| sum >= Some(least))
    }

    fn crashed(&mut self) -> Fallible<Vec<String>> {
        let mut crashed = Vec::new();
        for host in self.site.nodes.iter_mut().chain(&mut self.site.clients) {
            let log = std::fs::read(&host.log)?;
            if host.has_crashed() || String::from_utf8_lossy(&log).contains("panicked") {
                crashed.push(host.name.clone());
            }
        }
        Ok(crashed)
    }
}

/// For each term, the node that has served and when that was first seen.
async fn watch_leaders(monitor: Monitor, stop: CancellationToken) -> BTreeMap<u64, (usize, u64)> {
    let mut leaders = BTreeMap::new();
    while !stop.is_cancelled() {
        for (term, node) in monitor.leaders().await {
            leaders.entry(term).or_insert((node, now_ms()));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    leaders
}

async fn until(what: &str, has_come: impl AsyncFn() -> bool) -> Fallible<()> {
    let wait = async {
        while !has_come().await {
            tokio::time::sleep(POLL_EVERY / 4).await;
        }
    };
    let came = tokio::time::timeout(WAIT_MAX, wait).await;
    came.map_err(|_| format!("{what} did not come in {WAIT_MAX:?}").into())
}
