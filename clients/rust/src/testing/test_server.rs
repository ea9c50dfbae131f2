//! The calls of a test.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::dev_server::{open, DevServer};
use crate::http::segment;
use crate::real_time::sleep;
use crate::session::Session;
use crate::sidecar::{Sidecar, RETRY};
use crate::{block, test_servers, Client, Lock, Request};

const HOLD_TTL: Duration = Duration::from_secs(24 * 3600);
/// A dropped lock is released in the background.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A `sidelock dev` for one test, until it is dropped. In the test's runtime, all clients without an address use it. In other
/// runtimes of the process, they need a test server of their own. The methods panic if they fail.
#[derive(Debug)]
#[must_use = "the server stops when it is dropped"]
pub struct TestServer {
    sidecar: Sidecar,
    _server: DevServer,
}

impl TestServer {
    /// Runs `SIDELOCK_BIN`, or else `sidelock`. With `SIDELOCK_TEST_URL`, it waits instead until no other test uses that server,
    /// and breaks all locks there.
    pub async fn start() -> Self {
        let (server, url) = run_blocking(DevServer::get).await;
        let sidecar = Sidecar { url, api_token: None, ca_file: None };
        test_servers::add(sidecar.clone());
        Self { sidecar, _server: server }
    }

    /// For [`Client::url`] or `SIDELOCK_URL`.
    pub fn url(&self) -> &str {
        &self.sidecar.url
    }

    /// A client of this server, for any runtime.
    pub fn client(&self) -> Client {
        Client::of(self.sidecar.clone())
    }

    /// Lets somebody else hold a lock, until the test ends or releases it. You may drop the result.
    pub async fn hold(&self, request: impl Into<Request>) -> Lock {
        let request = request.into().owner("somebody-else").durable().ttl(HOLD_TTL);
        self.client().lock(request).await.expect("somebody else gets the lock")
    }

    /// Takes a lock from all its holders: their next [`Lock::check`] fails. Returns when their blocks have dropped
    /// their work, or after 5 seconds; a call from inside such a block does not wait. Panics unless the app holds the lock.
    pub async fn lose(&self, name: &str) {
        // Also before the break, because a session forgets a claim as soon as it learns of the loss.
        let mut holds = Session::all_holds(&self.sidecar);
        let tokens = self.call("POST", &format!("lose/{}", segment(name))).await;
        let tokens: Vec<u64> = tokens.lines().flat_map(str::parse).collect();
        holds.extend(Session::all_holds(&self.sidecar));
        holds.retain(|hold| hold.token_at_grant(name).is_some_and(|token| tokens.contains(&token)));
        // The sidecar's event would come a moment later, and for a durable claim not at all.
        holds.iter().for_each(|hold| hold.lose("broken"));
        if holds.iter().any(|hold| block::is_inside(hold)) {
            return;
        }
        holds.sort_by_key(Arc::as_ptr);
        holds.dedup_by_key(|hold| Arc::as_ptr(hold));
        for hold in holds {
            hold.blocks_ended().await;
        }
        tokio::task::yield_now().await; // for the tasks that await `Lock::lost`
    }

    /// Takes the cluster away: claims get `no-quorum`, and holders keep their locks until their deadlines.
    pub async fn begin_outage(&self) {
        self.call("POST", "outage").await;
    }

    /// Brings the cluster back, and returns when it grants locks.
    pub async fn end_outage(&self) {
        self.call("DELETE", "outage").await;
    }

    /// Panics if the app still holds a lock, or waits for one, after 2 seconds. The locks of [`Self::hold`] do not count.
    pub async fn assert_nothing_held(&self) {
        let began = Instant::now();
        loop {
            let is_late = began.elapsed() > RELEASE_WAIT_MAX;
            let names = self.call("GET", "held").await;
            if names.is_empty() {
                return;
            }
            assert!(!is_late, "the app still holds {names}");
            sleep(RETRY).await;
        }
    }

    async fn call(&self, method: &'static str, route: &str) -> String {
        let (url, route) = (self.url().to_owned(), route.to_owned());
        run_blocking(move || io::read_to_string(open(&url, method, &route)?)).await
    }
}

/// Locks that the app still holds are lost, and calls that wait fail.
impl Drop for TestServer {
    fn drop(&mut self) {
        test_servers::remove(self.url());
        for hold in Session::all_holds(&self.sidecar).iter().filter(|it| it.is_granted()) {
            hold.lose("broken");
        }
    }
}

async fn run_blocking<T: Send + 'static, E: Display + Send + 'static>(
    step: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> T {
    let result = tokio::task::spawn_blocking(step).await.expect("the step does not panic");
    result.unwrap_or_else(|error| panic!("{error}"))
}
