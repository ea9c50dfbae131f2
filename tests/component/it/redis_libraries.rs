//! Re-entrant locks, waiters and lists of keys, in cases that the real libraries of `tests/process/redis` do not reach.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use sidelock::config::limits::{
    REDIS_CURSORS_MAX, REDIS_REQUEST_BYTES_MAX, REDIS_SUBSCRIPTIONS_MAX,
};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tokio::time::timeout;

use crate::redis::{Client, Redis, Setup};

/// Returns the count, or 0 if the lock is held.
const ENTER: &str = "local lock, thread = KEYS[1], ARGV[1]
    if redis.call('exists', lock) > redis.call('hexists', lock, thread) then return 0 end
    local count = redis.call('hincrby', lock, thread, 1)
    redis.call('pexpire', lock, 600000)
    return count";
/// Returns '1' if it has released the lock, else '0'. A repeat returns the same.
const LEAVE: &str = "local lock, latch = KEYS[1], KEYS[2]
    local result = redis.call('get', latch)
    if result then return result end
    result = redis.call('hincrby', lock, ARGV[1], -1) == 0 and '1' or '0'
    redis.call('pexpire', lock, result == '1' and 0 or 600000)
    redis.call('set', latch, result, 'px', 10000)
    return result";
const CHANNEL: &str = "redisson_lock__channel:{a}";

impl Client {
    async fn enter(&mut self, lock: &str, thread: &str) -> Value {
        self.call(&["EVAL", ENTER, "1", lock, thread]).await
    }

    async fn leave(&mut self, lock: &str, thread: &str, request: u32) -> Value {
        let latch = format!("redisson_unlock_latch:{{{lock}}}:{request}");
        self.call(&["EVAL", LEAVE, "2", lock, &latch, thread]).await
    }
}

#[tokio::test]
async fn a_repeated_unlock_counts_once_despite_a_quota_and_a_drain() {
    let setup = Setup::start().await;
    let (mut one, mut two) = (setup.one.client().await, setup.two.client().await);
    assert_eq!(one.enter("r", "t").await, 1);
    // The prefix also covers the name of the latch.
    setup.set_policy("r", json!({"max_claims": 1})).await;
    let token = one.run("SIDELOCK.TOKEN r t").await;
    assert!(token.is_u64(), "{token}");
    setup.cluster.driver.start_drain();
    assert_eq!(one.enter("r", "t").await, 2);
    assert_eq!(two.enter("r", "other").await, 0);
    assert_eq!(one.leave("r", "t", 1).await, "0");
    assert_eq!(two.leave("r", "t", 1).await, "0");
    assert_eq!(two.run("HGET r t").await, "1");
    assert_eq!(two.run("SIDELOCK.TOKEN r t").await, token);
    assert_eq!(one.leave("r", "t", 2).await, "1");
    assert_eq!(setup.one.client().await.leave("r", "t", 2).await, "1");
    assert_eq!(two.run("KEYS *").await, json!([]));
}

#[tokio::test]
async fn a_script_that_stores_other_data_holds_nothing() {
    let setup = Setup::start().await;
    let mut client = setup.one.client().await;
    for rest in [
        "redis.call('sadd', 'b', 1)",
        "redis.call('incr', 'b')",
        "redis.call('lpush', 'b', 1)",
        "redis.call('hincrby', 'b', 'no-ttl', 1)",
        "redis.call('hincrby', 'b', 'x', 1) redis.call('hincrby', 'b', 'y', 1)",
        "redis.call('zadd', 'b', 1, 'reader') redis.call('expire', 'b', 60)",
    ] {
        let script = format!("redis.call('set', 'a', 1) {rest}");
        let error = client.error(&["EVAL", &script, "0"]).await;
        assert!(error.contains("locks only"), "{error}");
        assert_eq!(client.run("EXISTS a b").await, 0, "{rest}");
    }
    for command in ["SUBSCRIBE news", "PSUBSCRIBE *", "BLPOP jobs 0"] {
        assert!(client.run(command).await.to_string().contains("locks only"));
    }
}

#[tokio::test]
async fn an_expiry_wakes_a_subscriber_of_another_database_again_and_again() {
    let setup = Setup::start().await;
    let (mut holder, mut waiter) = (setup.one.client().await, setup.two.client().await);
    holder.run("SET a 1; SELECT 1; SET a 1").await;
    assert_eq!(
        waiter.run(&format!("SELECT 1; SUBSCRIBE {CHANNEL}")).await,
        json!(["subscribe", CHANNEL, 1])
    );
    assert_eq!(waiter.run("PING").await, json!(["pong", ""]));
    holder.run("PEXPIRE a 1").await;
    for _ in 0..2 {
        assert_eq!(waiter.reply().await, json!(["message", CHANNEL, "0"]));
    }
}

#[tokio::test]
async fn a_name_in_braces_is_watched_too() {
    let setup = Setup::start().await;
    let (mut client, mut waiter) = (setup.one.client().await, setup.one.client().await);
    client.run("SET a 1").await;
    client.enter("{a}", "holder").await;
    waiter.call(&["SUBSCRIBE", CHANNEL]).await;
    assert_eq!(client.enter("{a}", "waiter").await, 0);
    client.run("DEL {a}").await;
    assert_eq!(waiter.reply().await[0], "message");
}

#[tokio::test]
async fn a_subscriber_that_reconnects_learns_of_a_release_in_between() {
    let setup = Setup::start().await;
    let (mut holder, mut waiter) = (setup.one.client().await, setup.two.client().await);
    for (lock, subscribe, message) in [
        (
            "a",
            ["SUBSCRIBE", CHANNEL],
            json!(["message", CHANNEL, "0"]),
        ),
        (
            "r:a",
            ["PSUBSCRIBE", "r-channel:*"],
            json!(["pmessage", "r-channel:*", "r-channel:r:a", "r:a"]),
        ),
        (
            "s:a",
            ["SUBSCRIBE", "s-channel"],
            json!(["message", "s-channel", "s:a"]),
        ),
        (
            "{c}-channel",
            ["SUBSCRIBE", "redisson_lock__channel:{c}-channel"],
            json!(["message", "redisson_lock__channel:{c}-channel", "0"]),
        ),
    ] {
        holder.enter(lock, "holder").await;
        let mut broken = setup.two.client().await;
        broken.call(&subscribe).await;
        assert_eq!(waiter.enter(lock, "waiter").await, 0);
        drop(broken);
        holder.call(&["DEL", lock]).await;
        let mut subscriber = setup.two.client().await;
        subscriber.call(&subscribe).await;
        assert_eq!(subscriber.reply().await, message);
    }
}

#[tokio::test]
async fn the_plain_channel_of_a_spring_registry_names_only_its_own_free_keys() {
    let setup = Setup::start().await;
    let (mut holder, mut waiter) = (setup.one.client().await, setup.two.client().await);
    let mut subscriber = setup.two.client().await;
    assert_eq!(
        subscriber.run("SUBSCRIBE shop-channel").await[0],
        "subscribe"
    );
    let keys = ["shopping:orders", "shop:orders"];
    for key in keys {
        assert_eq!(holder.enter(key, "holder").await, 1);
        assert_eq!(waiter.enter(key, "waiter").await, 0);
    }
    for key in keys {
        holder.call(&["DEL", key]).await;
    }
    assert_eq!(
        subscriber.reply().await,
        json!(["message", "shop-channel", "shop:orders"])
    );
}

#[tokio::test]
async fn a_waiter_learns_of_a_release_while_its_sidecar_was_cut_off() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let session_ttl = Duration::from_secs(60);
    let (sidecar, proxy) = cluster.patient_sidecar_behind_proxy(session_ttl).await;
    let near = Redis::start(cluster.sidecar("holder"), None).await;
    let far = Redis::start(sidecar, None).await;
    let (mut holder, mut waiter) = (near.client().await, far.client().await);
    assert_eq!(holder.enter("a", "holder").await, 1);
    assert_eq!(waiter.call(&["SUBSCRIBE", CHANNEL]).await[0], "subscribe");
    assert_eq!(far.client().await.enter("a", "waiter").await, 0);
    proxy.cut();
    proxy.until_called().await;
    assert_eq!(holder.run("DEL a").await, 1);
    proxy.restore();
    assert_eq!(waiter.reply().await, json!(["message", CHANNEL, "0"]));
}

#[tokio::test]
async fn a_subscriber_that_reads_nothing_delays_nobody() {
    let setup = Setup::start().await;
    let mut holder = setup.one.client().await;
    let (mut slow, mut quick) = (setup.two.client().await, setup.two.client().await);
    holder.run("SET a 1").await;
    slow.call(&["SUBSCRIBE", CHANNEL]).await;
    quick.call(&["SUBSCRIBE", CHANNEL]).await;
    // Fills the buffers of both directions.
    let ping = format!("*2\r\n$4\r\nPING\r\n$60000\r\n{}\r\n", "x".repeat(60_000));
    while timeout(Duration::from_millis(200), slow.send(ping.as_bytes()))
        .await
        .is_ok()
    {}
    holder.run("DEL a").await;
    assert_eq!(quick.reply().await[0], "message");
}

#[tokio::test]
async fn blpop_waits_for_the_lock_and_keeps_the_order_of_replies() {
    let setup = Setup::start().await;
    let (mut holder, mut waiter) = (setup.one.client().await, setup.two.client().await);
    holder.run("SET lock:a 1").await;
    assert_eq!(waiter.run("BLPOP lock-signal:a 0.05").await, Value::Null);
    let (ping, blpop) = (
        "*1\r\n$4\r\nPING\r\n",
        "*3\r\n$5\r\nBLPOP\r\n$13\r\nlock-signal:a\r\n$1\r\n0\r\n",
    );
    waiter.send([ping, blpop, ping].concat().as_bytes()).await;
    assert_eq!(waiter.reply().await, "PONG");

    let mut flooding = setup.two.client().await;
    flooding.send(blpop.as_bytes()).await;
    flooding
        .send(&vec![b'*'; REDIS_REQUEST_BYTES_MAX + 1])
        .await;
    assert!(flooding.rest().await.contains("a blocked client"));

    holder.run("DEL lock:a").await;
    assert_eq!(waiter.reply().await, json!(["lock-signal:a", "1"]));
    assert_eq!(waiter.reply().await, "PONG");
}

#[tokio::test]
async fn subscriptions_and_cursors_have_limits() {
    let setup = Setup::start().await;
    let (mut client, mut other) = (setup.one.client().await, setup.one.client().await);
    client.run("MSET a 1 b 1 c 1").await;
    let page = client.run("SCAN 0 COUNT 1").await;
    let cursor = page[0].as_str().unwrap();
    assert_eq!(
        other.call(&["SCAN", cursor]).await,
        json!(["0", ["b", "c"]])
    );
    for _ in 0..REDIS_CURSORS_MAX {
        client.run("SCAN 0 COUNT 1").await;
    }
    assert!(
        client
            .error(&["SCAN", cursor])
            .await
            .contains("invalid cursor")
    );

    for count in 1..=REDIS_SUBSCRIPTIONS_MAX {
        assert_eq!(
            client.run(&format!("PSUBSCRIBE {count}-channel:*")).await[2],
            count
        );
    }
    assert!(
        client
            .error(&["SUBSCRIBE", CHANNEL])
            .await
            .contains("at most")
    );
}

/// The commands that need a connection are out of reach for the fuzz tests.
#[tokio::test]
async fn commands_that_wait_or_list_accept_any_arguments() {
    const NAMES: [&str; 9] = [
        "SUBSCRIBE",
        "PSUBSCRIBE",
        "UNSUBSCRIBE",
        "PUNSUBSCRIBE",
        "BLPOP",
        "SCAN",
        "KEYS",
        "MULTI",
        "EXEC",
    ];
    const ARGUMENTS: [&str; 14] = [
        CHANNEL,
        "redisson_lock__channel:{}",
        "-channel:*",
        "r-channel:*",
        "lock-signal:a",
        "0",
        "-1",
        "1e400",
        "nan",
        "",
        "MATCH",
        "COUNT",
        "TYPE",
        "[^\\",
    ];
    let setup = Setup::start().await;
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let mut input = String::new();
        for _ in 0..6 {
            let mut words = vec![*NAMES.choose(&mut random).unwrap()];
            for _ in 0..*[0, 1, 1, 2, 2, 3].choose(&mut random).unwrap() {
                words.push(ARGUMENTS.choose(&mut random).unwrap());
            }
            input += &format!("*{}\r\n", words.len());
            input.extend(words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())));
        }
        let mut client = setup.one.client().await;
        client
            .send(format!("{input}*1\r\n$4\r\nQUIT\r\n").as_bytes())
            .await;
        assert!(client.rest().await.ends_with("+OK\r\n"), "{input:?}");
    }
}
