//! Counts and logs the use that Sidelock does not support. Caches and some libraries swallow errors, so the reply alone would
//! reach nobody.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::client_modes;
use crate::protocol::reply::Reply;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_sidecar::service::Sidecar;

// An error passes through Lua as text, so these parts of it identify its kind.
pub const OVERWRITE: &str = "is held with another value, and SET would steal it";
pub const VALUE_TOO_LARGE: &str = "a value has at most";
pub const TTL_TOO_LONG: &str = "the longest time for which a lock can be held without a renewal is";
pub const INVALID_NAME: &str = "is no name for a lock";

/// The pause between two log lines about one kind of refusal and one command. Without it, a frequent refusal would use up the
/// log's rate limit, and hide the others.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Longer text from a client is truncated in the log.
const LOGGED_BYTES_MAX: usize = 256;

/// Commands with which libraries explore a server when they connect.
const PROBES: &str = "CLIENT CLUSTER COMMAND CONFIG DBSIZE MODULE READONLY READWRITE ROLE SENTINEL";
/// The channel to which StackExchange.Redis subscribes when it connects.
const PROBED_CHANNEL: &str = "__Booksleeve_MasterChanged";
/// The usual other commands of Redis that connections cannot use. Any further name is `unknown`, so that labels are bounded.
const OTHER_COMMANDS: &str = "ACL APPEND BGSAVE BITCOUNT BITFIELD BITOP BITPOS BLMOVE BLMPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX \
    BZPOPMIN COPY DEBUG DECR DECRBY DUMP FCALL FCALL_RO FLUSHALL FLUSHDB FUNCTION GEOADD GEOSEARCH GETBIT HDEL HEXPIRE HGETALL \
    HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HSCAN HSET HSETNX HVALS INCR INCRBY INCRBYFLOAT LINDEX LINSERT LLEN LMOVE LMPOP \
    LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET LTRIM MEMORY MONITOR MOVE MSETEX OBJECT PFADD PFCOUNT PFMERGE PUBLISH PUBSUB \
    RANDOMKEY RENAME RENAMENX RESET RESTORE RPOP RPOPLPUSH RPUSH RPUSHX SADD SAVE SCARD SDIFF SETBIT SETRANGE SINTER SISMEMBER \
    SLOWLOG SMEMBERS SMISMEMBER SMOVE SORT SPOP SPUBLISH SRANDMEMBER SREM SSCAN SSUBSCRIBE SUNION SUNSUBSCRIBE WAIT WAITAOF XACK \
    XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XTRIM ZADD ZCARD ZCOUNT ZINCRBY ZPOPMAX \
    ZPOPMIN ZRANGE ZRANGEBYSCORE ZRANK ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYSCORE ZSCAN ZSCORE";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    Unsupported,
    /// See [`PROBES`].
    Probe,
    /// See [`client_modes`].
    WrongMode,
    Overwrite,
    ValueTooLarge,
    TtlTooLong,
    InvalidName,
    /// See [`crate::libraries::redlock`].
    OwnValue,
}

impl Refusal {
    /// `None` for the errors that Redis has too, and for outages.
    fn of(command: &str, reply: &Reply) -> Option<Self> {
        let Reply::Error(text) = reply else {
            return None;
        };
        if reply.is_unsupported() {
            let is_probe = PROBES.split(' ').any(|probe| probe == command);
            return Some(match is_probe || text.contains(PROBED_CHANNEL) {
                true => Self::Probe,
                false => Self::Unsupported,
            });
        }
        let kinds = [
            (OVERWRITE, Self::Overwrite),
            (VALUE_TOO_LARGE, Self::ValueTooLarge),
            (TTL_TOO_LONG, Self::TtlTooLong),
            (INVALID_NAME, Self::InvalidName),
        ];
        let mut kinds = kinds.into_iter();
        kinds.find_map(|(part, kind)| text.contains(part).then_some(kind))
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Unsupported => "unsupported",
            Self::Probe => "probe",
            Self::WrongMode => "wrong_mode",
            Self::Overwrite => "overwrite",
            Self::ValueTooLarge => "value_too_large",
            Self::TtlTooLong => "ttl_too_long",
            Self::InvalidName => "invalid_name",
            Self::OwnValue => "own_value",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Unsupported => {
                "give locks a Redis client of their own, and keep all other use on Redis; for semaphores and shared locks, use a \
                 Sidelock package"
            }
            Self::Probe => {
                "none: libraries try this command when they connect, and work without it"
            }
            Self::WrongMode => client_modes::REMEDY,
            Self::Overwrite => {
                "if this is a cache, it now serves the old value: keep it on Redis, and give locks a client of their own"
            }
            Self::ValueTooLarge => "use a short value for a lock, and keep caches on Redis",
            Self::TtlTooLong => "use a shorter TTL and renew it, and keep caches on Redis",
            Self::InvalidName => {
                "name locks with 1 to 512 bytes of UTF-8 without control characters; with Spring's RedisTemplate, set the key \
                 serializer to StringRedisSerializer"
            }
            Self::OwnValue => {
                "if this is Redlock with several addresses of one cluster, it never gets a majority: give it one address"
            }
        }
    }
}

/// The name of a command that Sidelock does not have.
pub fn unsupported_name(name: &[u8]) -> &'static str {
    let mut names = PROBES.split(' ').chain(OTHER_COMMANDS.split(' '));
    let known = names.find(|it| it.as_bytes().eq_ignore_ascii_case(name));
    known.unwrap_or("unknown")
}

/// Identifies a client in the log.
#[derive(Debug, Clone, Copy)]
pub struct ClientLabel<'a> {
    pub address: Option<SocketAddr>,
    pub name: &'a str,
    pub library: Option<&'a str>,
}

pub struct RefusalReports {
    sidecar: Arc<dyn Sidecar>,
    logged_at: Mutex<BTreeMap<(Refusal, &'static str), Instant>>,
}

impl RefusalReports {
    pub fn new(sidecar: Arc<dyn Sidecar>) -> Self {
        Self {
            sidecar,
            logged_at: Mutex::default(),
        }
    }

    /// Reports the refusals in a reply, also those in the replies of a transaction.
    pub fn inspect(&self, command: &'static str, client: ClientLabel<'_>, reply: &Reply) {
        let replies = match reply {
            Reply::Array(replies) => &replies[..],
            reply => std::slice::from_ref(reply),
        };
        for reply in replies {
            if let (Some(refusal), Reply::Error(text)) = (Refusal::of(command, reply), reply) {
                self.report(refusal, command, client, text);
            }
        }
    }

    /// `detail` must not contain the value of a key.
    pub fn report(
        &self,
        refusal: Refusal,
        command: &'static str,
        client: ClientLabel<'_>,
        detail: &str,
    ) {
        let (reason, remedy) = (refusal.as_str(), refusal.remedy());
        self.sidecar.metrics().record_redis_refusal(command, reason);
        if !self.start_interval(refusal, command) {
            return;
        }
        if refusal == Refusal::Probe {
            return tracing::debug!(command, remedy, "Redis command refused");
        }
        tracing::warn!(
            command,
            reason,
            detail = shortened(detail),
            client = client.address.map(tracing::field::display),
            client_name = (!client.name.is_empty()).then(|| shortened(client.name)),
            library = client.library,
            remedy,
            "Redis command refused"
        );
    }

    /// Returns false if the last interval has not ended.
    fn start_interval(&self, refusal: Refusal, command: &'static str) -> bool {
        let now = BootClock.now();
        let mut logged_at = self.logged_at.lock();
        let last = logged_at.get(&(refusal, command));
        let has_ended = last.is_none_or(|at| now.since(*at) >= LOG_INTERVAL);
        if has_ended {
            logged_at.insert((refusal, command), now);
        }
        has_ended
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(LOGGED_BYTES_MAX)]
}
