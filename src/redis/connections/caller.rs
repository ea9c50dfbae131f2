//! What commands need to know about the connection that has sent them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::protocol::reply::Reply;
use crate::recent::Recent;
use crate::reports::command_span::CommandSpan;
use crate::reports::refusals::{ClientLabel, INVALID_NAME};
use sidelock_table::claim::{AppInfo, ClaimInfo};
use sidelock_table::id::{ClaimId, LockName, OwnerId};

/// Unlocks that a sidecar remembers, in case their replies were lost.
const FINISHED_UNLOCKS_MAX: usize = 16_384;

/// The SHA-1 hashes of the ids of requests that have released a re-entrant lock. The ids can be long.
pub type FinishedUnlocks = Recent<String, (), FINISHED_UNLOCKS_MAX>;

/// Who runs the commands.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Before the name of each key: `db1/` for database 1.
    pub prefix: Arc<str>,
    /// The name that the client has given to its connection. Empty: none.
    pub name: Arc<str>,
    /// The client library, from `CLIENT SETINFO`.
    pub library: Option<Arc<str>>,
    pub address: Option<SocketAddr>,
    /// In a transaction: the watched keys whose values the client has read. It can replace them, as after a comparison.
    pub compared: Option<Arc<BTreeSet<LockName>>>,
    /// The span of the command, if it is sampled.
    pub span: Option<Arc<CommandSpan>>,
    pub own_claims: OwnClaims,
    /// Of all connections: a client repeats a request on another one.
    pub finished_unlocks: Arc<FinishedUnlocks>,
}

/// The claims that a connection has made. It can replace their values, because that steals nothing.
#[derive(Debug, Clone, Default)]
pub struct OwnClaims(Arc<Mutex<BTreeSet<ClaimId>>>);

/// Claims that a connection remembers. Later it must name the old value to replace it.
const OWN_CLAIMS_MAX: usize = 1_024;

impl OwnClaims {
    /// Records what a transaction of the connection has changed; see [`Transaction::leases`].
    pub fn record(&self, leases: Vec<(ClaimId, Option<u32>)>) {
        let mut claims = self.0.lock();
        for (id, ttl_ms) in leases {
            match ttl_ms {
                Some(_) => claims.insert(id),
                None => claims.remove(&id),
            };
        }
        while claims.len() > OWN_CLAIMS_MAX {
            claims.pop_first();
        }
    }

    pub(crate) fn contains(&self, id: &ClaimId) -> bool {
        let claims = self.0.lock();
        claims.contains(id)
    }
}

/// More of a client's name is not shown.
const OWNER_NAME_CHARS_MAX: usize = 64;
/// The magic number and version of Java's serialization, which Spring's `RedisTemplate` applies to keys by default.
const JAVA_OBJECT_START: &[u8] = b"\xac\xed\x00\x05";

impl Caller {
    /// See [`CommandSpan::record_outcome`].
    pub(crate) fn record_outcome(&self, renews_or_releases: bool) {
        if let Some(span) = &self.span {
            span.record_outcome(renews_or_releases);
        }
    }

    pub(crate) fn label(&self) -> ClientLabel<'_> {
        ClientLabel {
            address: self.address,
            name: &self.name,
            library: self.library.as_deref(),
        }
    }

    pub(crate) fn new_claim_info(&self) -> ClaimInfo {
        let random: u128 = rand::random();
        let info = ClaimInfo::new(claim_id(random));
        // Each claim is an owner of its own: several threads can share a connection.
        let owner = self
            .owner_name()
            .map(|name| OwnerId::parse(&format!("{name}.{:08x}", random >> 96)));
        let app = AppInfo {
            service: AppInfo::text(&self.name),
            ..AppInfo::default()
        };
        ClaimInfo {
            owner: owner.and_then(Result::ok).unwrap_or(info.owner),
            trace_id: self
                .span
                .as_ref()
                .map(|span| span.trace_id())
                .unwrap_or_default(),
            app: (!self.name.is_empty()).then(|| Arc::new(app)),
            ..info
        }
    }

    /// The name of the client, in the characters of an owner.
    fn owner_name(&self) -> Option<String> {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._~-".contains(it);
        let characters = self.name.chars().take(OWNER_NAME_CHARS_MAX);
        let name = characters.map(|it| if is_allowed(it) { it } else { '-' });
        (!self.name.is_empty()).then(|| name.collect())
    }

    /// The lock that stands for a key.
    pub fn lock_name(&self, key: &[u8]) -> Result<LockName, Reply> {
        let invalid = |error: &dyn std::fmt::Display| {
            let key = String::from_utf8_lossy(key);
            Reply::error(format_args!("{key:?} {INVALID_NAME}: the name {error}"))
        };
        if key.starts_with(JAVA_OBJECT_START) {
            return Err(invalid(
                &"is a serialized Java object; set the key serializer of RedisTemplate to StringRedisSerializer",
            ));
        }
        let text = std::str::from_utf8(key).map_err(|_| invalid(&"must be UTF-8"))?;
        let name = match self.prefix.is_empty() {
            true => LockName::parse(text),
            false => LockName::parse(&format!("{}{text}", self.prefix)),
        };
        name.map_err(|error| invalid(&error))
    }
}

/// The id of a claim that a Redis client makes.
fn claim_id(random: u128) -> ClaimId {
    ClaimId::parse(&format!("redis-{random:032x}")).expect("the text is short")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_serialized_java_key_names_the_key_serializer() {
        let Err(Reply::Error(text)) = Caller::default().lock_name(b"\xac\xed\x00\x05t\x00\x01a")
        else {
            panic!("the key is accepted");
        };
        assert!(
            text.contains(INVALID_NAME) && text.contains("key serializer"),
            "{text}"
        );
    }
}
