//! Requests of Redis clients: random bytes for the protocol, and random commands on a copy of the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sidelock::platform::clock::{BootClock, Clock};
use sidelock::redis::commands::glob;
use sidelock::redis::commands::key_commands::{self, Place};
use sidelock::redis::keys::keyspace::{Caller, Keyspace};
use sidelock::redis::lua::interpreter::{self, Budget};
use sidelock::redis::lua::script_cache::Script;
use sidelock::redis::protocol::reply::Version;
use sidelock::redis::protocol::request::{Request, RequestError, RequestReader};

use crate::dice::Dice;
use crate::fuzz;

#[test]
fn any_bytes_are_requests_or_errors() {
    const SAMPLE: &str = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n*0\r\n*1\r\n$0\r\n\r\n";
    const WORDS: &[&str] = &["*1\r\n", "*2\r\n", "$1\r\n", "a\r\n", "\r", "-", "9999999"];
    fuzz!(80_000, |mut dice: Dice| {
        let packet_bytes = 1 + dice.below(16);
        let input = dice.edited(SAMPLE, WORDS);
        assert_eq!(
            read_requests(&input, packet_bytes),
            read_requests(&input, usize::MAX)
        );
    });
}

/// The requests up to the first error.
fn read_requests(input: &[u8], packet_bytes: usize) -> (Vec<Request>, Option<RequestError>) {
    let (mut reader, mut buffer) = (RequestReader::default(), BytesMut::new());
    let mut requests = Vec::new();
    for packet in input.chunks(packet_bytes) {
        buffer.extend_from_slice(packet);
        while let Some(result) = reader.read(&mut buffer).transpose() {
            match result {
                Ok(request) if request.is_empty() => panic!("an empty request"),
                Ok(request) => requests.push(request),
                Err(error) => return (requests, Some(error)),
            }
        }
    }
    (requests, None)
}

#[test]
fn commands_and_scripts_accept_any_arguments() {
    const NAMES: [&str; 37] = [
        "SETEX",
        "GETSET",
        "GETEX",
        "GETDEL",
        "PERSIST",
        "STRLEN",
        "PEXPIRETIME",
        "PEXPIREAT",
        "EXPIREAT",
        "TIME",
        "HEXISTS",
        "HGET",
        "HINCRBY",
        "INCR",
        "LPUSH",
        "PUBLISH",
        "ZADD",
        "ZREM",
        "ZSCORE",
        "ZCOUNT",
        "ZREVRANGE",
        "ZREMRANGEBYSCORE",
        "SET",
        "SETNX",
        "EXPIRE",
        "PEXPIRE",
        "DEL",
        "DELIFEQ",
        "DELEX",
        "GET",
        "GETRANGE",
        "EXISTS",
        "TYPE",
        "TTL",
        "PTTL",
        "SIDELOCK.TOKEN",
        "PING",
    ];
    const ARGUMENTS: [&str; 25] = [
        "GET",
        "KEEPTTL",
        "PERSIST",
        "PXAT",
        "GT",
        "-inf",
        "(1",
        "WITHSCORES",
        "__write__",
        "lock-signal:a",
        "redisson_lock_token:{a}",
        "redisson_unlock_latch:{a}:1",
        "redis-hash:1::a",
        "a",
        "b",
        "1",
        "0",
        "-1",
        "-9223372036854775808",
        "9223372036854775807",
        "NX",
        "XX",
        "IFEQ",
        "PX",
        "EX",
    ];
    let call_all = Script::new(Bytes::from_static(b"return redis.pcall(unpack(ARGV))"));
    fuzz!(20_000, |mut dice: Dice| {
        let caller = Caller::default();
        let now = BootClock.now();
        let mut keyspace = Keyspace::new(Arc::new(BTreeMap::new()), caller, now);
        for _ in 0..dice.below(8) {
            let mut request = vec![Bytes::from(dice.text(&NAMES))];
            for _ in 0..dice.below(6) {
                request.push(dice.text(&ARGUMENTS).into());
            }
            let reply = match key_commands::find(&request, Place::Scripts) {
                _ if dice.once_in(2) => {
                    let keys = ["a", "redisson_lock_token:{a}", "lock:a"].map(Bytes::from);
                    let run =
                        interpreter::run(&mut keyspace, &call_all, &keys, &request, Budget::Small);
                    run.expect("the script is short")
                }
                Ok(command) => key_commands::run(&mut keyspace, command, &request),

                Err(error) => error,
            };
            reply.write(Version::Resp3, &mut BytesMut::new());
        }
        drop(keyspace.transaction(1));
    });
}

#[test]
fn a_pattern_matches_only_names_with_its_literal_prefix() {
    const PARTS: [&str; 9] = ["a", "b", "*", "?", "[", "]", "^", "-", "\\"];
    fuzz!(100_000, |mut dice: Dice| {
        let pattern: String = (0..dice.below(8)).map(|_| dice.text(&PARTS)).collect();
        let name: String = (0..dice.below(5)).map(|_| dice.text(&PARTS)).collect();
        let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
        assert!(!glob::matches(pattern, name) || name.starts_with(glob::literal_prefix(pattern)));
        let escaped: Vec<u8> = name.iter().flat_map(|byte| [b'*', b'\\', *byte]).collect();
        assert!(glob::matches(&escaped, name));
    });
}
