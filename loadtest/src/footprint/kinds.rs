//! The kinds of traffic. A kind counts units, such as claims or connections, and says which requests make one unit.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use serde_json::{Map, Value, json};

use super::connection::{Api, Requests};

const HOUR_MS: u64 = 3_600_000;
/// A lock takes at most 10,000 waiters, so the waiters need several.
const AWAITED_LOCKS: usize = 16;
/// The largest page.
const LISTED_LOCKS: usize = 1_000;

pub struct Kind {
    pub name: &'static str,
    pub api: Api,
    pub pattern: Pattern,
    pub size: Size,
    /// The requests of the unit with this number, on the connection with that number. The first reply decides whether
    /// the unit was accepted.
    pub unit: fn(usize, usize) -> Requests,
    /// Claims that another sidecar takes before the flood.
    pub setup: Option<&'static Kind>,
    /// Whether further sidecars continue the flood until the nodes refuse all of them.
    pub fills_table: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// A few connections, each of which sends `depth` units before it reads the replies.
    Pipelined { connections: usize, depth: usize },
    /// A connection for each unit, which stays open if the unit is accepted.
    KeptConnections,
    /// A connection for each unit, which is closed after the reply.
    Burst,
}

#[derive(Debug, Clone, Copy)]
pub enum Size {
    /// The usual number of units, and the time after which a flood of any size ends.
    Units(usize, Duration),
    /// As many units as fit into `--seconds`.
    Timed,
}

const fn units(usual: usize, seconds_max: u64) -> Size {
    Size::Units(usual, Duration::from_secs(seconds_max))
}

const fn pipelined(connections: usize, depth: usize) -> Pattern {
    Pattern::Pipelined { connections, depth }
}

const fn kind(
    name: &'static str,
    size: Size,
    pattern: Pattern,
    unit: fn(usize, usize) -> Requests,
) -> Kind {
    Kind {
        name,
        api: Api::Http,
        pattern,
        size,
        unit,
        setup: None,
        fills_table: false,
    }
}

impl Kind {
    const fn for_redis(mut self) -> Self {
        self.api = Api::Redis;
        self
    }

    const fn after(mut self, setup: &'static Self) -> Self {
        self.setup = Some(setup);
        self
    }

    /// The requests of several units in one piece.
    pub fn batch(&self, numbers: Range<usize>, connection: usize) -> Requests {
        let all = numbers.map(|number| (self.unit)(number, connection));
        all.fold(Requests::default(), Requests::then)
    }
}

const AWAITED: Kind = kind("awaited", units(AWAITED_LOCKS, 20), pipelined(4, 1), held);
const LISTED: Kind = kind("listed", units(LISTED_LOCKS, 20), pipelined(16, 1), held);
const LISTED_LARGE: Kind = kind("listed", units(LISTED_LOCKS, 20), pipelined(16, 1), largest);

/// All kinds, in the order in which they run.
pub static KINDS: &[Kind] = &[
    kind("released", units(459_000, 45), pipelined(8, 32), released),
    kind("held", units(20_000, 20), pipelined(128, 4), held),
    kind(
        "waiters",
        units(5_000, 15),
        Pattern::KeptConnections,
        waiter,
    )
    .after(&AWAITED),
    kind(
        "connections",
        units(10_000, 15),
        Pattern::KeptConnections,
        mode,
    ),
    kind("lists", units(256, 15), Pattern::Burst, list).after(&LISTED),
    kind("large-lists", units(2_000, 15), Pattern::Burst, list).after(&LISTED_LARGE),
    kind(
        "streams",
        units(5_000, 15),
        Pattern::KeptConnections,
        stream,
    ),
    Kind {
        fills_table: true,
        ..kind("durable", units(10_000, 120), pipelined(60, 1), largest)
    },
    kind(
        "ended-durable",
        units(200, 15),
        pipelined(32, 1),
        ended_wide,
    ),
    kind(
        "redis-keys",
        units(20_000, 20),
        pipelined(128, 4),
        redis_key,
    )
    .for_redis(),
    kind(
        "redis-connections",
        units(10_000, 15),
        Pattern::KeptConnections,
        ping,
    )
    .for_redis(),
    kind(
        "redis-subscriptions",
        units(200, 15),
        Pattern::KeptConnections,
        subscribe,
    )
    .for_redis(),
    kind("redis-scripts", units(1_000, 15), pipelined(256, 1), script).for_redis(),
    kind(
        "redis-pipelines",
        units(200_000, 15),
        pipelined(32, 2_000),
        exists,
    )
    .for_redis(),
    kind("hour-pairs", Size::Timed, pipelined(8, 32), released),
    kind("durable-pairs", Size::Timed, pipelined(64, 1), durable_pair),
];

/// Random, so that no compression makes it smaller. `length` is a multiple of 32.
fn random_text(length: usize) -> String {
    let parts = (0..length / 32).map(|_| format!("{:032x}", rand::rng().random::<u128>()));
    parts.collect()
}

fn claim(body: &Value) -> Requests {
    Requests::http("POST", "/v1/claims", &body.to_string())
}

fn pair(body: &Value) -> Requests {
    let path = format!("/v1/claims/{}", random_text(32));
    Requests::http("PUT", &path, &body.to_string()).then(Requests::http("DELETE", &path, ""))
}

fn released(_: usize, connection: usize) -> Requests {
    pair(&json!({"lock": format!("released/{connection}"), "ttl_ms": HOUR_MS}))
}

fn durable_pair(number: usize, _: usize) -> Requests {
    pair(&json!({"lock": format!("pair/{number}"), "ttl_ms": HOUR_MS, "durable": true}))
}

fn held(number: usize, _: usize) -> Requests {
    claim(&json!({"lock": format!("held/{number}"), "ttl_ms": HOUR_MS}))
}

fn waiter(number: usize, _: usize) -> Requests {
    claim(&json!({"lock": format!("held/{}", number % AWAITED_LOCKS), "wait_ms": HOUR_MS}))
}

fn mode(_: usize, _: usize) -> Requests {
    Requests::http("GET", "/v1/mode", "")
}

fn list(_: usize, _: usize) -> Requests {
    Requests::http("GET", &format!("/v1/locks?limit={LISTED_LOCKS}"), "")
}

fn stream(number: usize, _: usize) -> Requests {
    let collection = ["locks", "clients"][number % 2];
    let path = format!("/v1/{collection}/{}/events", random_text(32));
    Requests::http("GET", &path, "")
}

/// A durable claim with the largest value and metadata.
fn largest(_: usize, _: usize) -> Requests {
    let entries = (0..16).map(|_| (random_text(64), json!(random_text(256))));
    claim(&json!({
        "lock": format!("large/{}", random_text(32)),
        "durable": true,
        "ttl_ms": 24 * HOUR_MS,
        "value": random_text(4_096),
        "metadata": entries.collect::<Map<_, _>>(),
    }))
}

/// A released durable claim for the most locks, with the longest names.
fn ended_wide(_: usize, _: usize) -> Requests {
    let locks: Vec<_> = (0..64).map(|_| json!({"name": random_text(512)})).collect();
    pair(&json!({"locks": locks, "ttl_ms": HOUR_MS, "durable": true}))
}

fn redis_key(number: usize, _: usize) -> Requests {
    let (key, lease) = (format!("key/{number}"), HOUR_MS.to_string());
    Requests::redis(&["SET", &key, &random_text(32), "NX", "PX", &lease], 1)
}

fn exists(number: usize, _: usize) -> Requests {
    Requests::redis(&["EXISTS", &format!("key/{number}")], 1)
}

fn ping(_: usize, _: usize) -> Requests {
    Requests::redis(&["PING"], 1)
}

/// Subscribes to the channels on which Redisson waits for locks.
fn subscribe(number: usize, _: usize) -> Requests {
    const CHANNELS: usize = 1_000;
    let channels = (0..CHANNELS).map(|lock| format!("redisson_lock__channel:{{{number}/{lock}}}"));
    let words: Vec<_> = std::iter::once("SUBSCRIBE".to_owned())
        .chain(channels)
        .collect();
    Requests::redis(&words, CHANNELS)
}

/// A new script of 32 KiB, which needs about a megabyte while it runs.
fn script(_: usize, _: usize) -> Requests {
    let text = random_text(32 * 1_024);
    let script = format!("local t = {{}} for i = 1, 32 do t[i] = i .. '{text}' end return #t");
    Requests::redis(&["EVAL", &script, "0"], 1)
}
