//! Recognises clients in Cluster or Sentinel mode, which cannot connect.

use bytes::Bytes;

use crate::protocol::reply::Reply;

pub(super) const REMEDY: &str = "turn off Cluster and Sentinel mode in the lock client, and connect it to the sidecar as to a standalone server";

/// The error for `CLUSTER` and `SENTINEL`. It starts as in Redis, because clients that only probe look for these words.
pub(crate) fn error_for(command: &str) -> Option<Reply> {
    matches!(command, "CLUSTER" | "SENTINEL")
        .then(|| Reply::unsupported(format_args!("unknown command '{command}'; {REMEDY}")))
}

/// Whether the client cannot work without a reply to this command. `library` is its name from `CLIENT SETINFO`.
pub(crate) fn needs_mode(command: &str, arguments: &[Bytes], library: Option<&str>) -> bool {
    let subcommand = arguments.first().map(|it| it.to_ascii_uppercase());
    let library = library.unwrap_or_default();
    match (command, subcommand.as_deref().unwrap_or_default()) {
        // StackExchange.Redis sends these two to every server, and not all its versions name themselves.
        ("CLUSTER", b"NODES") => library.starts_with("Lettuce"),
        ("SENTINEL", b"MASTERS") => library.starts_with("redis-py"),
        // These libraries detect the mode by themselves.
        ("CLUSTER", b"SLOTS" | b"SHARDS") => {
            !library.starts_with("SE.Redis") && !matches!(library, "rueidis" | "valkey")
        }
        (
            "SENTINEL",
            b"GET-MASTER-ADDR-BY-NAME" | b"MASTER" | b"SENTINELS" | b"REPLICAS" | b"SLAVES",
        ) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probes_of_standalone_clients_need_no_mode() {
        for (command, subcommand, library, expected) in [
            ("CLUSTER", "slots", None, true),
            ("CLUSTER", "shards", Some("go-redis(,go1.24)"), true),
            ("CLUSTER", "NODES", Some("Lettuce"), true),
            ("SENTINEL", "MASTERS", Some("redis-py"), true),
            ("SENTINEL", "get-master-addr-by-name", None, true),
            ("CLUSTER", "NODES", Some("SE.Redis"), false),
            ("CLUSTER", "NODES", None, false),
            ("SENTINEL", "MASTERS", None, false),
            ("CLUSTER", "SLOTS", Some("rueidis"), false),
            ("CLUSTER", "INFO", None, false),
        ] {
            let is_needed = needs_mode(command, &[Bytes::from(subcommand)], library);
            assert_eq!(is_needed, expected, "{command} {subcommand} {library:?}");
        }
        assert!(!needs_mode("CLUSTER", &[], None));
    }
}
