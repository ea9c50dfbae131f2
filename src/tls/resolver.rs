//! Looks up host names, so that a slow or failing name server does not keep known nodes apart.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sidelock_config::limits::NODE_NAMES_MAX;
use tokio::sync::watch;
use tokio::time::timeout;

/// While a name server is down, glibc waits 5 s for it, once for each search domain. A pod has three to five of those.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for new addresses before the known ones are used. A healthy name server answers sooner.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

type LookupFn = dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Remembers the addresses of each name.
pub(crate) struct Resolver {
    lookup: Arc<LookupFn>,
    names: Mutex<HashMap<(String, u16), watch::Sender<NameState>>>,
}

#[derive(Default)]
struct NameState {
    /// The result of the last successful look-up.
    addresses: Vec<SocketAddr>,
    error: String,
    is_pending: bool,
}

impl Resolver {
    fn new(lookup: Arc<LookupFn>) -> Self {
        let names = Mutex::default();
        Self { lookup, names }
    }

    /// The look-up continues if the caller gives up, so that its next attempt has the result.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![(address, port).into()]);
        }
        let mut name = self.start_lookup(host, port)?;
        let limit = match name.borrow().addresses.is_empty() {
            true => LOOKUP_TIMEOUT,
            false => REFRESH_TIMEOUT,
        };
        let finished = name.wait_for(|name| !name.is_pending);
        let is_late = timeout(limit, finished).await.is_err();
        let name = name.borrow();
        if !name.addresses.is_empty() {
            return Ok(name.addresses.clone());
        }
        let cause = match is_late {
            true => "the name server does not answer",
            false => &name.error,
        };
        Err(io::Error::other(format!("{host}: {cause}")))
    }

    /// Starts a look-up, unless one is under way.
    fn start_lookup(&self, host: &str, port: u16) -> io::Result<watch::Receiver<NameState>> {
        let mut names = self.names.lock();
        if names.len() >= NODE_NAMES_MAX {
            names.clear();
        }
        let name = names.entry((host.to_owned(), port)).or_default();
        if name.send_if_modified(|name| !std::mem::replace(&mut name.is_pending, true)) {
            let (lookup, host, sender) = (Arc::clone(&self.lookup), host.to_owned(), name.clone());
            // Not on tokio's blocking threads: a look-up cannot be cancelled, and the runtime waits for those when it ends.
            let thread = std::thread::Builder::new().name("dns".to_owned());
            let started = thread.spawn(move || {
                let result = lookup(&host, port);
                sender.send_modify(|name| name.finish(result));
            });
            started.inspect_err(|_| name.send_modify(|name| name.is_pending = false))?;
        }
        Ok(name.subscribe())
    }
}

impl NameState {
    fn finish(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_pending = false;
        match result {
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = error.to_string(),
        }
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(Arc::new(|host, port| {
            Ok((host, port).to_socket_addrs()?.collect())
        }))
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Resolver")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    type Answers = mpsc::Sender<io::Result<Vec<SocketAddr>>>;

    /// Each look-up hangs until the test sends its answer.
    fn scripted() -> (Resolver, Answers) {
        let (sender, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let resolver = Resolver::new(Arc::new(move |_, _| {
            let answer = receiver.lock().recv();
            answer.map_err(io::Error::other)?
        }));
        (resolver, sender)
    }

    fn addresses(last: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last], 1).into()]
    }

    #[tokio::test]
    async fn a_lookup_outlives_the_caller_that_gave_up() {
        let (resolver, answers) = scripted();
        let impatient = timeout(Duration::ZERO, resolver.resolve("node", 1));
        impatient.await.unwrap_err();
        answers.send(Ok(addresses(1))).unwrap();
        assert_eq!(resolver.resolve("node", 1).await.unwrap(), addresses(1));
    }

    #[tokio::test]
    async fn known_addresses_serve_until_a_lookup_succeeds() {
        let (resolver, answers) = scripted();
        answers.send(Ok(addresses(1))).unwrap();
        answers.send(Err(io::Error::other("down"))).unwrap();
        for lookup in ["succeeds", "fails", "hangs"] {
            let found = resolver.resolve("node", 1).await.unwrap();
            assert_eq!(found, addresses(1), "the look-up {lookup}");
        }
        answers.send(Ok(addresses(2))).unwrap();
        let moved = async { while resolver.resolve("node", 1).await.unwrap() != addresses(2) {} };
        timeout(LOOKUP_TIMEOUT, moved).await.unwrap();
    }

    #[tokio::test]
    async fn the_error_names_the_host_and_the_cause() {
        let (resolver, answers) = scripted();
        answers.send(Err(io::Error::other("unknown name"))).unwrap();
        let error = resolver.resolve("node", 1).await.unwrap_err();
        assert_eq!(error.to_string(), "node: unknown name");
    }
}
