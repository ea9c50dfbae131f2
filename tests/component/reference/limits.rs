//! The page of limits. Reads the constants from the sources, because their comments are the text and many are private.

use std::path::{Path, PathBuf};

use crate::page::{assert_current, root, row};

/// Limits that users meet and that stand beside their code: a folder of `src`, the constant, and its meaning.
#[rustfmt::skip]
const CAPACITY: &[(&str, &str, &str)] = &[
    ("table", "LOCK_NAME_BYTES_MAX", "Bytes of a lock name, with the sidecar's prefix"),
    ("table", "CLAIM_ID_BYTES_MAX", "Bytes of a claim id or an owner"),
    ("table", "TOKEN_MAX", "Greatest fencing token. JSON parsers can represent every token exactly"),
    ("table", "PRIORITY_MAX", "Highest priority"),
    ("table", "OVERTAKES_MAX", "Times that one waiter can be overtaken by claims of higher priority, in one queue"),
    ("table", "WAITERS_MAX", "Claims that wait for one lock, unless a policy sets `max_waiters`"),
    ("table", "CONSENTS_MAX", "Claims in a cluster that await the [consent](../guide/consent.md) that a policy requires"),
    ("table", "POLICIES_MAX", "Policies of a cluster"),
    ("table", "POLICY_BYTES_MAX", "Bytes of text in all policies"),
    ("core", "CLOSURES_MAX", "Closed prefixes"),
    ("table", "HISTORY_MAX", "Greatest value of `--history-records`"),
    ("table", "FREE_LOCKS_MAX", "Free locks whose last fencing tokens are kept for `sidelock locks verify`"),
    ("table", "ENDED_IDS_MAX", "Ids of ended durable claims that a cluster remembers"),
    ("table", "MOVED_VALUES_MAX", "Redis locks that have moved to a cluster from other clusters, and whose last holder's value it remembers"),
    ("table", "HOLDERS_SHOWN_MAX", "Holders that are listed when you read a lock"),
    ("table", "QUEUE_SHOWN_MAX", "Waiters that are listed when you read a lock"),
    ("table", "CYCLE_EDGES_MAX", "Claims that are listed in the report of a deadlock"),
    ("table", "ORDER_EDGES_MAX", "Observed [lock orders](policies.md#the-order-of-locks) that a cluster remembers. A new one replaces the one seen longest ago"),
    ("table", "APP_TEXT_BYTES_MAX", "Bytes that Sidelock keeps of each string in a claim's field `app`"),
    ("table", "CLUSTERS_MAX", "Clusters of a fleet"),
    ("core", "GRPC_CONNECTIONS_BASE", "Connections to one node from sidecars and other nodes. The node accepts one connection for each 44 KiB of its memory limit, but never fewer than this number"),
    ("sidecar/lock_manager", "CLAIMS_MAX", "Live claims of a sidecar"),
    ("sidecar", "READS_MAX", "Reads for which one sidecar awaits the cluster's response"),
    ("sidecar", "DURABLE_REQUESTS_MAX", "New durable claims and Redis locks for which one sidecar awaits the cluster's response"),
    ("sidecar", "UPKEEP_REQUESTS_MAX", "Renewals and releases of durable claims and Redis locks that one sidecar has in flight"),
    ("leader", "QUEUED_CLAIMS_MAX", "Requests queued at the leader. At this number, the leader refuses new claims from the busiest sidecars"),
    ("sidecar", "ENDED_IDS_MAX", "Ended claims that a sidecar remembers"),
    ("sidecar", "CACHED_LOCKS_MAX", "Locks that a sidecar can show while no node answers"),
    ("table", "KEYS_MAX", "Keys of a Redis command, script or transaction"),
    ("redis", "ELEMENTS_MAX", "Values in the result of a Redis script"),
];
/// Constants of `config/limits.rs` that no user has to know.
const INTERNAL: &[&str] = &[
    "OPEN_SLOT_BODY_BYTES_MAX",
    "TIMEOUT_CHECK_INTERVAL",
    "HALF_CLOSED_GRACE",
    "PIPELINED_BYTES_MAX",
    "KEEPALIVE_INTERVAL",
    "LINGER_TIMEOUT",
    "LINGER_BYTES_MAX",
    "SHUTDOWN_GRACE",
    "TUNNELS_PER_CONNECTION_MAX",
    "TUNNEL_CHUNK_BYTES",
    "PEER_ADDRESSES_MAX",
    "NODE_NAMES_MAX",
    "NODE_LONG_POLL_MAX",
    "CLIENT_EVENTS_MAX",
    "CLIENT_EVENT_TIMEOUT",
    "ATTEMPTS_REPORTED_MAX",
];
/// Constants that the description of their flag, parameter or feature states.
const STATED_ELSEWHERE: &[&str] = &[
    "LOG_QUEUE_BYTES_MAX",
    "DEADLOCKS_DEFAULT",
    "DEADLOCKS_MAX",
    "CONTENDED_DEFAULT",
    "CONTENDED_MAX",
    "HISTORY_AGE_MAX",
    "ATTEMPTS_KEPT_MAX",
    "TRY_SERIES_GAP_MAX",
];
const HEAD: &str = "| what | value |\n|---|---|\n";

#[test]
fn the_reference_lists_the_limits() {
    let src = root().join("src");
    let all = constants(&src);
    let mut capacity = HEAD.to_owned();
    for (folder, name, text) in CAPACITY {
        let found = all
            .iter()
            .filter(|it| it.file.starts_with(src.join(folder)));
        capacity += &row(&[*text, &only(found, name).value_with_unit(&all)]);
    }
    let mut requests = HEAD.to_owned();
    for it in constants(&src.join("config/limits.rs")) {
        let is_left_out = [INTERNAL, STATED_ELSEWHERE]
            .concat()
            .contains(&it.name.as_str());
        // A tuple only pairs other limits.
        if it.kind.starts_with('(') || is_left_out {
            continue;
        }
        requests += &row(&[it.subject(), &it.value_with_unit(&all)]);
    }
    assert_current(
        "limits.md",
        &[("capacity", capacity), ("requests", requests)],
    );
}

#[test]
fn values_from_the_sources_equal_the_compiled_ones() {
    use sidelock::config::limits;
    let all = constants(&root().join("src"));
    let value = |file: &str, name: &str| {
        only(all.iter().filter(|it| it.file.ends_with(file)), name).value(&all)
    };
    for (name, compiled) in [
        ("BODY_BYTES_MAX", limits::BODY_BYTES_MAX as u64),
        ("MIN_HOLD_MS_MAX", limits::MIN_HOLD_MS_MAX),
        ("PAGE_MAX", limits::PAGE_MAX),
    ] {
        assert_eq!(value("config/limits.rs", name), with_commas(compiled));
    }
    assert_eq!(value("table/id.rs", "TOKEN_MAX"), "9,007,199,254,740,991");
}

struct Constant {
    file: PathBuf,
    name: String,
    kind: String,
    expression: String,
    comment: String,
}

/// The constants at the top level of a file, or of all files in a folder.
fn constants(path: &Path) -> Vec<Constant> {
    if let Ok(entries) = path.read_dir() {
        return entries
            .flat_map(|entry| constants(&entry.expect("a readable folder").path()))
            .collect();
    }
    let mut found = Vec::new();
    if path.extension().is_some_and(|extension| extension == "rs") {
        let text = std::fs::read_to_string(path).expect("a readable file");
        let mut comment = String::new();
        for line in text.replace("=\n", "=").lines() {
            match line.strip_prefix("///") {
                Some(more) => comment += &more.replace("[`", "`").replace("`]", "`"),
                None => found.extend(Constant::parse(path, line, std::mem::take(&mut comment))),
            }
        }
    }
    found
}

fn only<'a>(constants: impl Iterator<Item = &'a Constant>, name: &str) -> &'a Constant {
    let found: Vec<&Constant> = constants.filter(|it| it.name == name).collect();
    assert_eq!(found.len(), 1, "`{name}` must name exactly one constant");
    found[0]
}

impl Constant {
    fn parse(file: &Path, line: &str, comment: String) -> Option<Self> {
        let (visibility, rest) = line.split_once("const ")?;
        let (name, rest) = rest.split_once(": ")?;
        let (kind, expression) = rest.split_once(" = ")?;
        (visibility.is_empty() || visibility.starts_with("pub")).then(|| Self {
            file: file.to_owned(),
            name: name.to_owned(),
            kind: kind.to_owned(),
            expression: expression.trim().trim_end_matches(';').to_owned(),
            comment,
        })
    }

    /// The start of the comment says what is limited. The rest gives the reason for the value.
    fn subject(&self) -> &str {
        let ends = [". ", ": ", ", in milliseconds"];
        let end = ends.iter().filter_map(|end| self.comment.find(end)).min();
        self.comment[..end.unwrap_or(self.comment.len())].trim_end_matches('.')
    }

    /// Bytes and milliseconds, which the name shows, get the largest unit that divides them.
    fn value_with_unit(&self, all: &[Self]) -> String {
        let has = |word: &str| self.name.split('_').any(|part| part == word);
        let units: &[(u64, &str)] = match (has("BYTES"), has("MS")) {
            (true, _) => &[(1 << 20, "MiB"), (1 << 10, "KiB")],
            (_, true) => &[(86_400_000, "d"), (3_600_000, "h"), (1_000, "s"), (1, "ms")],
            _ => return self.value(all),
        };
        let number = self.evaluate(&self.expression, all);
        match units.iter().find(|(size, _)| number.is_multiple_of(*size)) {
            Some((size, unit)) => format!("{} {unit}", with_commas(number / size)),
            None => with_commas(number),
        }
    }

    fn value(&self, all: &[Self]) -> String {
        if self.kind != "Duration" {
            return with_commas(self.evaluate(&self.expression, all));
        }
        for (function, unit) in [
            ("millis", "ms"),
            ("secs", "s"),
            ("mins", "min"),
            ("hours", "h"),
        ] {
            if let Some(amount) = self
                .expression
                .strip_prefix(&format!("Duration::from_{function}"))
            {
                return format!("{} {unit}", with_commas(self.evaluate(amount, all)));
            }
        }
        self.resolve(&self.expression, all).value(all)
    }

    /// Knows numbers, other constants, casts, parentheses, `<<`, `-` and `*`. Panics on anything else.
    fn evaluate(&self, text: &str, all: &[Self]) -> u64 {
        let number = |text: &str| self.evaluate(text, all);
        if let Some((before, rest)) = text.rsplit_once('(') {
            let (inner, after) = rest.split_once(')').expect("a closing parenthesis");
            number(&format!("{before}{}{after}", number(inner)))
        } else if let Some((left, right)) = text.rsplit_once(" << ") {
            number(left) << number(right)
        } else if let Some((left, right)) = text.rsplit_once(" - ") {
            number(left) - number(right)
        } else if let Some((left, right)) = text.rsplit_once(" * ") {
            number(left) * number(right)
        } else if let [value, "as", _] = text.split(' ').collect::<Vec<_>>()[..] {
            number(value)
        } else {
            text.replace('_', "").parse().unwrap_or_else(|_| {
                let other = self.resolve(text, all);
                other.evaluate(&other.expression, all)
            })
        }
    }

    /// The constant that a path names: one of the same file, or else the only other one with that name.
    fn resolve<'a>(&self, path: &str, all: &'a [Self]) -> &'a Self {
        assert!(
            !path.contains(' '),
            "{}: cannot evaluate `{path}`",
            self.name
        );
        let beside = all
            .iter()
            .find(|it| it.file == self.file && it.name == path);
        let name = path.rsplit("::").next().unwrap_or(path);
        beside.unwrap_or_else(|| only(all.iter().filter(|it| it.file != self.file), name))
    }
}

fn with_commas(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}
