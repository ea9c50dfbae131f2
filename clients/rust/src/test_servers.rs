//! Decides where a client without an address goes during tests. Each `#[tokio::test]` has a runtime of its own, so the runtime
//! tells parallel tests apart.

use std::sync::{Mutex, OnceLock};

use tokio::runtime::{self, Handle};

use crate::sidecar::{locked, Sidecar};
use crate::LockError;

/// Set by the first test server. From then on, no client falls back to the developer's own sidecar.
static SERVERS: OnceLock<Mutex<Vec<(runtime::Id, Sidecar)>>> = OnceLock::new();

/// Lasts until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration(pub(crate) Sidecar);

impl Registration {
    pub(crate) fn new(url: String) -> Self {
        let sidecar = Sidecar { url, token_file: None };
        locked(SERVERS.get_or_init(Mutex::default)).push((Handle::current().id(), sidecar.clone()));
        Self(sidecar)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        locked(SERVERS.get_or_init(Mutex::default)).retain(|(_, sidecar)| *sidecar != self.0);
    }
}

/// `None` if this process has never had a test server.
pub(crate) fn of_this_runtime() -> Option<Result<Sidecar, LockError>> {
    let servers = locked(SERVERS.get()?);
    let runtime = Handle::try_current().ok().map(|it| it.id());
    let mut own = servers.iter().filter(|(id, _)| Some(*id) == runtime);
    let why = match (own.next(), own.next()) {
        (Some((_, sidecar)), None) => return Some(Ok(sidecar.clone())),
        (Some(_), Some(_)) => "several test servers run: pass it the URL of one",
        (None, _) => "its runtime has no test server: keep one in a variable in each test, or pass the client its URL",
    };
    Some(Err(LockError::new("invalid-request", format!("this client has no address, and {why}"), false)))
}
