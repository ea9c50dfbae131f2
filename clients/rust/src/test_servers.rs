//! Decides where a client without an address goes during tests. Each `#[tokio::test]` has a runtime of its own, so the runtime
//! tells parallel tests apart.

use std::collections::HashSet;
use std::future::Future;
use std::sync::{Mutex, OnceLock};

use tokio::runtime::{self, Handle};
use tokio::sync::watch;

use crate::mutex::locked;
use crate::sidecar::Sidecar;
use crate::LockError;

/// Set by the first test server. From then on, no client falls back to the developer's own sidecar.
static SERVERS: OnceLock<Mutex<Servers>> = OnceLock::new();

#[derive(Default)]
struct Servers {
    running: Vec<Running>,
    /// The URLs of those that no test has any more.
    ended: HashSet<String>,
}

struct Running {
    runtime: runtime::Id,
    sidecar: Sidecar,
    /// `SIDELOCK_URL`.
    variable_at_start: Option<String>,
    /// Dropping this fails the calls that wait.
    alive: watch::Sender<()>,
}

impl Servers {
    fn at(&self, url: &str) -> Option<&Running> {
        self.running.iter().find(|it| it.sidecar.url == url)
    }

    fn of_this_runtime(&self) -> impl Iterator<Item = &Running> {
        let runtime = Handle::try_current().ok().map(|it| it.id());
        self.running.iter().filter(move |it| Some(it.runtime) == runtime)
    }
}

pub(crate) fn add(sidecar: Sidecar) {
    let (runtime, variable_at_start) = (Handle::current().id(), std::env::var("SIDELOCK_URL").ok());
    let mut servers = locked(SERVERS.get_or_init(Mutex::default));
    servers.ended.remove(&sidecar.url);
    servers.running.push(Running { runtime, sidecar, variable_at_start, alive: watch::Sender::default() });
}

pub(crate) fn remove(url: &str) {
    let mut servers = locked(SERVERS.get_or_init(Mutex::default));
    servers.running.retain(|it| it.sidecar.url != url);
    servers.ended.insert(url.into());
}

pub(crate) fn has_ended(url: &str) -> bool {
    SERVERS.get().is_some_and(|servers| locked(servers).ended.contains(url))
}

/// Completes when the test ends that has this server now. `None` if no test has it.
pub(crate) fn end_of_test<T>(url: &str) -> Option<impl Future<Output = Result<T, LockError>>> {
    let mut alive = locked(SERVERS.get()?).at(url)?.alive.subscribe();
    Some(async move {
        alive.changed().await.ok();
        Err(LockError::new("draining", "the test has ended while this call waited", false))
    })
}

/// Whether `SIDELOCK_URL` has got this value during the test, and names something other than a test server, such as a proxy.
pub(crate) fn has_test_set(url: &str) -> bool {
    let Some(servers) = SERVERS.get().map(locked) else { return false };
    let has_changed = servers.of_this_runtime().any(|it| it.variable_at_start.as_deref() != Some(url));
    has_changed && servers.at(url).is_none() && !servers.ended.contains(url)
}

/// The server for a client whose default address is `url`. `None` if this process has never had a test server.
pub(crate) fn choose(url: &str) -> Option<Result<Sidecar, LockError>> {
    let servers = locked(SERVERS.get()?);
    if let Some(named) = servers.of_this_runtime().find(|it| it.sidecar.url == url) {
        return Some(Ok(named.sidecar.clone()));
    }
    let mut own = servers.of_this_runtime();
    let why = match (own.next(), own.next()) {
        (Some(only), None) => return Some(Ok(only.sidecar.clone())),
        (Some(_), Some(_)) => "several test servers run: pass it the URL of one",
        (None, _) => "its runtime has no test server: keep one in a variable in each test, or pass the client its URL",
    };
    Some(Err(LockError::new("invalid-request", format!("this client has no address, and {why}"), false)))
}
