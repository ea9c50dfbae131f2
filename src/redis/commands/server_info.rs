//! What clients read about a server before they use it.

use bytes::Bytes;

use crate::protocol::arguments::unknown_subcommand;
use crate::protocol::reply::Reply;

/// The version of Redis whose commands are known here.
pub const REDIS_VERSION: &str = "7.4.0";

pub fn info(wanted: &[Bytes]) -> Reply {
    let bits = usize::BITS;
    let server =
        format!("redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\narch_bits:{bits}");
    let sections = [
        ("Server", server.as_str()),
        ("Persistence", "loading:0"),
        ("Replication", "role:master\r\nconnected_slaves:0"),
        ("Cluster", "cluster_enabled:0"),
    ];
    let is_named = |name: &str| {
        wanted
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    };
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let sections = sections
        .into_iter()
        .filter(|(name, _)| wants_all || is_named(name));
    let sections: Vec<_> = sections
        .map(|(name, lines)| format!("# {name}\r\n{lines}\r\n"))
        .collect();
    Reply::Verbatim(sections.join("\r\n"))
}

/// Answers `COMMAND` as a server that describes no command.
pub fn describe_commands(arguments: &[Bytes]) -> Reply {
    let Some((subcommand, names)) = arguments.split_first() else {
        return Reply::Array(Vec::new());
    };
    match subcommand.to_ascii_uppercase().as_slice() {
        b"DOCS" => Reply::Map(Vec::new()),
        b"LIST" => Reply::Array(Vec::new()),
        b"COUNT" => Reply::Integer(0),
        b"INFO" => Reply::Array(vec![Reply::Null; names.len()]),
        _ => unknown_subcommand("COMMAND", subcommand),
    }
}
