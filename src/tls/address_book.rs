//! Where the nodes really are. A name server may answer with a node's old IP address for minutes, so this remembers the
//! addresses that others have reported, and those that have led to the wrong server.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use parking_lot::Mutex;
use sidelock_config::limits::NODE_NAMES_MAX;
use tokio::sync::watch;

/// The socket address at which each `HOST:PORT` was last reached or reported.
pub type KnownAddresses = BTreeMap<String, SocketAddr>;

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    entries: Mutex<HashMap<String, Entry>>,
    known: watch::Sender<KnownAddresses>,
}

#[derive(Debug, Default)]
struct Entry {
    /// The newest first.
    learned: Vec<SocketAddr>,
    /// Another address has worked since the last one was learned. If that one refuses, the node is down, and a fast failover
    /// must not wait for an address that the node has left.
    is_learned_outdated: bool,
    last_used: Option<SocketAddr>,
    avoided: Option<SocketAddr>,
    /// How many addresses the name server has returned last.
    resolved_count: usize,
}

impl AddressBook {
    /// Keeps the newest `learned_max` addresses of the name.
    pub fn learn(&self, name: &str, address: SocketAddr, learned_max: usize) {
        self.with_entry(name, |entry| {
            entry.learned.retain(|known| *known != address);
            entry.learned.insert(0, address);
            entry.learned.truncate(learned_max);
            entry.is_learned_outdated = false;
        });
        self.publish(name, address);
    }

    pub fn has_learned(&self, name: &str) -> bool {
        self.with_entry(name, |entry| !entry.learned.is_empty())
    }

    /// The addresses to try, in order: those of the name server, the learned ones, and last the one to avoid.
    pub fn candidates(&self, name: &str, mut resolved: Vec<SocketAddr>) -> Vec<SocketAddr> {
        self.with_entry(name, |entry| {
            entry.resolved_count = resolved.len();
            if !entry.is_learned_outdated || resolved.is_empty() {
                let learned = entry.learned.iter().filter(|it| !resolved.contains(it));
                let learned: Vec<SocketAddr> = learned.copied().collect();
                resolved.extend(learned);
            }
            resolved.sort_by_key(|address| Some(*address) == entry.avoided);
            resolved
        })
    }

    /// A server has accepted a connection at this address.
    pub fn record_use(&self, name: &str, address: SocketAddr) {
        self.with_entry(name, |entry| {
            entry.last_used = Some(address);
            entry.is_learned_outdated = !entry.learned.contains(&address);
        });
    }

    /// Tries the address of the last connection after all others from now on. True if that changes the next attempt.
    pub fn avoid_last_used(&self, name: &str) -> bool {
        self.with_entry(name, |entry| {
            let is_new = entry.avoided != entry.last_used;
            entry.avoided = entry.last_used;
            entry.is_learned_outdated = false;
            let mut learned = entry.learned.iter();
            is_new && (entry.resolved_count > 1 || learned.any(|it| Some(*it) != entry.avoided))
        })
    }

    /// Others need no help with a name that is an IP address.
    pub fn publish(&self, name: &str, address: SocketAddr) {
        if name.parse::<SocketAddr>().is_err() {
            self.known.send_if_modified(|known| {
                if known.len() >= NODE_NAMES_MAX {
                    known.clear();
                }
                known.insert(name.to_owned(), address) != Some(address)
            });
        }
    }

    pub fn subscribe(&self) -> watch::Receiver<KnownAddresses> {
        self.known.subscribe()
    }

    fn with_entry<R>(&self, name: &str, act: impl FnOnce(&mut Entry) -> R) -> R {
        let mut entries = self.entries.lock();
        if entries.len() >= NODE_NAMES_MAX {
            entries.clear();
        }
        act(entries.entry(name.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "node:1";

    fn at(last: u8) -> SocketAddr {
        ([127, 0, 0, last], 1).into()
    }

    #[test]
    fn learned_addresses_come_after_the_name_until_the_name_has_worked() {
        let book = AddressBook::default();
        (2..=6).for_each(|last| book.learn(NAME, at(last), 3));
        assert_eq!(book.candidates(NAME, vec![at(1)]), [1, 6, 5, 4].map(at));
        book.record_use(NAME, at(1));
        assert_eq!(book.candidates(NAME, vec![at(1)]), [at(1)]);
        assert_eq!(book.candidates(NAME, Vec::new()), [6, 5, 4].map(at));
    }

    #[test]
    fn the_address_of_a_wrong_server_comes_last() {
        let book = AddressBook::default();
        book.learn(NAME, at(2), 3);
        book.record_use(NAME, at(1));
        assert!(book.avoid_last_used(NAME));
        assert_eq!(book.candidates(NAME, vec![at(1)]), [2, 1].map(at));
        book.record_use(NAME, at(1));
        assert!(!book.avoid_last_used(NAME), "the other one has failed");
    }

    #[test]
    fn a_full_book_still_learns_addresses() {
        let (book, address) = (AddressBook::default(), ([127, 0, 0, 1], 1).into());
        for node in 0..=2 * NODE_NAMES_MAX {
            book.learn(&format!("node-{node}:1"), address, 1);
        }
        assert!(book.has_learned(&format!("node-{}:1", 2 * NODE_NAMES_MAX)));
        assert!(!book.has_learned("node-0:1"));
        assert!(book.subscribe().borrow().len() <= NODE_NAMES_MAX);
    }
}
