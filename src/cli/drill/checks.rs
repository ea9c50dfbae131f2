//! What must hold in a cluster that was restored from a backup.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::fleet_member::stand_alone;
use super::test_cluster::TestCluster;
use crate::admin_client::{Client, ClientError, ServerKind, encode_path_segment, parse};
use crate::cli::exit::Failure;
use crate::cli::operator::routing::coverage::note_other_backups;
use crate::core::backup::reader::BackupReader;
use crate::http::closure_bodies::ClosureList;
use crate::platform::clock::{BootClock, Clock};
use crate::sidecar::runtime::driver::{Config, Driver};
use crate::sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest, ClaimView, TraceContext};
use crate::table::Table;
use crate::table::claim::{LockRequest, Mode};
use crate::table::id::{ClaimId, LockName};
use crate::views::cluster::ClusterStatusBody;
use crate::views::locks::LockBody;
use crate::views::sessions::SessionList;

/// A check that takes longer has failed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How often something is asked again that has no event to wait for.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The lease of the claim that is left to expire.
const SHORT_TTL: Duration = Duration::from_millis(500);
/// No app uses these names. The tag puts them into one slot.
const LOCKS: &str = "{sidelock-drill}/";

/// A detail for people, or the reason why the check failed.
type CheckResult = Result<String, String>;

pub struct Outcome {
    pub name: &'static str,
    pub result: CheckResult,
    pub took: Duration,
}

/// Stops at the first check that fails, because the later ones need it.
pub async fn run_checks(backup: &Path, dir: &Path) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let began = BootClock.now();
    let drill = Drill::start(backup, dir).await;
    let took = BootClock.now().since(began);
    let mut drill = match drill {
        Ok(drill) => drill,
        Err(why) => {
            let (name, result) = ("the backup can be restored", Err(why));
            return vec![Outcome { name, result, took }];
        }
    };
    let result = Ok(drill.describe());
    outcomes.push(Outcome {
        name: "the backup can be restored",
        result,
        took,
    });
    type Check = for<'a> fn(&'a mut Drill) -> BoxFuture<'a, CheckResult>;
    let checks: [(&str, Check); 6] = [
        ("the cluster serves, with greater tokens", |it| {
            Box::pin(it.check_tokens())
        }),
        ("earlier sessions are refused", |it| {
            Box::pin(it.check_sessions())
        }),
        ("durable claims are still held", |it| {
            Box::pin(it.check_durable())
        }),
        ("a claim can be renewed", |it| Box::pin(it.check_renewal())),
        ("a claim that is not renewed expires", |it| {
            Box::pin(it.check_expiry())
        }),
        ("another node replaces a killed leader", |it| {
            Box::pin(it.check_failover())
        }),
    ];
    for (name, check) in checks {
        let began = BootClock.now();
        let result = timeout(CHECK_TIMEOUT, check(&mut drill)).await;
        let result = result.unwrap_or_else(|_elapsed| Err("no result in time".to_owned()));
        let has_failed = result.is_err();
        outcomes.push(Outcome {
            name,
            result,
            took: BootClock.now().since(began),
        });
        if has_failed {
            break;
        }
    }
    outcomes
}

struct Drill {
    /// The table of the backup.
    before: Table,
    cluster: TestCluster,
    sidecar: Arc<Driver>,
    claims: u32,
}

impl Drill {
    async fn start(backup: &Path, dir: &Path) -> Result<Self, String> {
        let path = backup.to_owned();
        let read = tokio::task::spawn_blocking(move || {
            BackupReader::open(&path).and_then(BackupReader::finish)
        });
        let read = read.await.expect("reading a backup does not panic");
        let (before, _) = read.map_err(|error| error.to_string())?;
        let cluster = TestCluster::restore(backup, dir).await;
        let cluster = cluster.map_err(|error| error.to_string())?;
        note_other_backups(&before);
        let left = timeout(CHECK_TIMEOUT, leave_fleet(&cluster, &before)).await;
        left.map_err(|_elapsed| "no leader in time".to_owned())??;
        let config = Config::new(cluster.addresses().to_vec(), "drill".to_owned());
        Ok(Self {
            before,
            cluster,
            sidecar: Driver::start(config, Arc::new(BootClock)),
            claims: 0,
        })
    }

    fn describe(&self) -> String {
        let sizes = self.before.sizes();
        format!(
            "{} locks and {} sessions at revision {}, and every invariant holds",
            sizes.locks - sizes.free_locks,
            sizes.sessions,
            self.before.counters().revision
        )
    }

    async fn check_tokens(&mut self) -> CheckResult {
        self.open_all_locks().await?;
        let view = self.claim(ClaimRequest::default()).await?;
        let (old, new) = (self.before.counters().last_token, first_token(&view));
        match new > old {
            true => Ok(format!("{new} follows {old}")),
            false => Err(format!("the token {new} is not greater than {old}")),
        }
    }

    async fn check_sessions(&mut self) -> CheckResult {
        let sessions = self.read("/v1/sessions").await?;
        let sessions: SessionList = parse_body(&sessions)?;
        let is_old = |id: &u64| self.before.sessions().any(|(old, _)| old.0 == *id);
        match sessions.items.iter().map(|it| it.session).find(is_old) {
            None => Ok(format!("{} have ended", self.before.sessions().count())),
            Some(session) => Err(format!("the session {session} lives")),
        }
    }

    async fn check_durable(&mut self) -> CheckResult {
        let Some(name) = first_durable_lock(&self.before) else {
            return Ok("the backup has none".to_owned());
        };
        let path = format!(
            "/v1/locks/{}?consistency=linearizable",
            encode_path_segment(name.as_str())
        );
        let lock = self.read(&path).await?;
        let lock: LockBody = parse_body(&lock)?;
        match !lock.holders.is_empty() {
            true => Ok(format!(
                "{}, such as that of {name}",
                self.before.lease_timers().count()
            )),
            false => Err(format!("nobody holds {name}")),
        }
    }

    async fn check_renewal(&mut self) -> CheckResult {
        let id = self.claim(ClaimRequest::default()).await?.claim_id;
        let renewed = self.sidecar.renew(&id, None, None).await;
        let renewed = renewed.map_err(|error| error.to_string())?;
        let left = renewed.expires_in.unwrap_or_default();
        Ok(format!("for {} s", left.as_secs_f32().round()))
    }

    async fn check_expiry(&mut self) -> CheckResult {
        let first = self
            .claim(ClaimRequest {
                ttl: SHORT_TTL,
                is_durable: true,
                ..ClaimRequest::default()
            })
            .await?;
        let began = BootClock.now();
        let next = self
            .claim(ClaimRequest {
                locks: first.locks.clone(),
                wait: CHECK_TIMEOUT,
                ..ClaimRequest::default()
            })
            .await?;
        match first_token(&next) > first_token(&first) {
            true => Ok(format!(
                "after {} ms",
                BootClock.now().since(began).as_millis()
            )),
            false => Err("the next holder has no greater token".to_owned()),
        }
    }

    async fn check_failover(&mut self) -> CheckResult {
        let status = self.read("/v1/cluster").await?;
        let status: ClusterStatusBody = parse_body(&status)?;
        let leader = status.leader.unwrap_or(0);
        self.cluster.kill(usize::from(leader));
        let began = BootClock.now();
        self.claim(ClaimRequest::default()).await?;
        Ok(format!(
            "the next claim after node {leader} was killed took {} ms",
            BootClock.now().since(began).as_millis()
        ))
    }

    /// Closures and policies of the backup must not stop the drill.
    async fn open_all_locks(&self) -> Result<(), String> {
        let closures = self.read("/v1/closures").await?;
        let closures: ClosureList = parse_body(&closures)?;
        for closure in closures.items {
            let prefix = encode_path_segment(closure.prefix);
            let path = format!("/v1/closures/{prefix}");
            self.change(reqwest::Method::DELETE, &path).await?;
        }
        let path = format!("/v1/policies/{}", encode_path_segment(LOCKS));
        self.change(reqwest::Method::PUT, &path).await
    }

    /// Claims a lock, by default one that nobody uses. Repeats it while no node leads.
    async fn claim(&mut self, request: ClaimRequest) -> Result<ClaimView, String> {
        self.claims += 1;
        let name = LockName::parse(&format!("{LOCKS}{}", self.claims));
        let own = LockRequest {
            name: name.expect("a short text is a name"),
            mode: Mode::Exclusive,
        };
        let request = ClaimRequest {
            locks: match request.locks.is_empty() {
                true => vec![own],
                false => request.locks,
            },
            ttl: match request.ttl.is_zero() {
                true => CHECK_TIMEOUT,
                false => request.ttl,
            },
            ..request
        };
        let id = ClaimId::parse(&format!("drill-{}", self.claims)).expect("a short text is an id");
        loop {
            let trace = TraceContext::default();
            match self.sidecar.claim(id.clone(), request.clone(), trace).await {
                Ok(ClaimAnswer::Granted(view) | ClaimAnswer::AlreadyGranted(view)) => {
                    return Ok(view);
                }
                Err(ClaimError::Unavailable(_)) => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error.to_string()),
                Ok(ClaimAnswer::Queued(_)) => return Err("the claim still waits".to_owned()),
            }
        }
    }

    /// Reads from the leader.
    async fn read(&self, path: &str) -> Result<Value, String> {
        call(&self.cluster, reqwest::Method::GET, path, None).await
    }

    async fn change(&self, method: reqwest::Method, path: &str) -> Result<(), String> {
        let body = (method == reqwest::Method::PUT).then(|| Value::Object(Default::default()));
        call(&self.cluster, method, path, body).await.map(drop)
    }
}

fn parse_body<'a, T: Deserialize<'a>>(answer: &'a Value) -> Result<T, String> {
    parse(answer).map_err(|error| Failure::from(error).message)
}

/// Any node leads to the leader. Repeats the request while there is none.
async fn call(
    cluster: &TestCluster,
    method: reqwest::Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value, String> {
    let url = cluster.urls().next().unwrap_or_default();
    let client = Client::new(&url, ServerKind::Core, None);
    let client = client.map_err(|failure| failure.message)?;
    loop {
        let answer = client.request(method.clone(), path, body.as_ref(), CHECK_TIMEOUT);
        match answer.await {
            Ok(answer) => return Ok(answer),
            Err(ClientError::Problem { code, .. }) if code == "no-quorum" => {
                sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(format!("{path}: {}", Failure::from(error).message)),
        }
    }
}

/// Comes before any other change, and before the sidecar starts, so that nothing reaches a real cluster.
async fn leave_fleet(cluster: &TestCluster, before: &Table) -> Result<(), String> {
    let fleet = call(cluster, reqwest::Method::GET, "/v1/fleet", None).await?;
    let fleet = parse_body(&fleet)?;
    let locks = [
        LOCKS,
        first_durable_lock(before).map_or(LOCKS, LockName::as_str),
    ];
    for change in stand_alone(&fleet, cluster.addresses(), &locks) {
        let (method, path, body) = change.to_request();
        call(cluster, method, &path, Some(body)).await?;
    }
    Ok(())
}

fn first_durable_lock(table: &Table) -> Option<&LockName> {
    let (claim, _) = table.lease_timers().next()?;
    Some(&table.claim(claim)?.locks[0].name)
}

fn first_token(view: &ClaimView) -> u64 {
    view.tokens.first().map_or(0, |token| token.get())
}
