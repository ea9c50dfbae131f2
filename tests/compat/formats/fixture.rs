//! Unpacks a fixture; `record.py` describes its content.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use sidelock::table::Table;
use sidelock::table::id::LockName;
use sidelock::table::invariants::checker;
use sidelock::table::state::delegation_state::DelegationState;
use sidelock_testkit::cluster::child::TimedCommand;
use tempfile::TempDir;

pub const NODES: [u16; 3] = [2, 3, 4];
pub const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

/// The names of all fixtures. 7d63024 is a build between early 0.1.0 and 0.1.0.
pub fn all() -> impl Iterator<Item = &'static str> {
    releases().chain(["30decd0", "30decd0-snapshot", "7d63024"])
}

/// The fixtures of the releases from 0.1.0 on. They have a backup, and need no migration.
pub fn releases() -> impl Iterator<Item = &'static str> {
    include_str!("../releases.txt")
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(version, _)| !["#", "0.1.0-early"].contains(version))
        .map(|(_, commit)| commit.get(..7).expect("is a commit"))
}

#[test]
fn every_recorded_fixture_is_tested() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/formats/fixtures");
    let recorded: BTreeSet<String> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    let tested: BTreeSet<String> = all().map(|name| format!("{name}.tar.gz")).collect();
    assert_eq!(recorded, tested);
}

pub struct Fixture {
    dir: TempDir,
    pub expected: Value,
}

impl Fixture {
    pub fn unpack(name: &str) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be made");
        let archive = format!(
            "{}/tests/compat/formats/fixtures/{name}.tar.gz",
            env!("CARGO_MANIFEST_DIR")
        );
        let status = Command::new("tar")
            .args(["-xmzf", &archive])
            .current_dir(&dir)
            .status_in_time();
        assert!(status.expect("tar is installed").success());
        let expected = std::fs::read(dir.path().join("expected.json")).expect("is there");
        let expected = serde_json::from_slice(&expected).expect("is JSON");
        let fixture = Self { dir, expected };
        fixture.pretend_reboot();
        fixture
    }

    /// Leases keep running until the machine reboots. On the one that recorded the fixture, they would end an hour later.
    fn pretend_reboot(&self) {
        for node in NODES {
            let path = self.data_dir(node).join("applied-times");
            if let Ok(mut times) = std::fs::read(&path) {
                // A node ignores a file with another beginning.
                times[..8].fill(b'0');
                std::fs::write(path, times).expect("is written");
            }
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn data_dir(&self, node: u16) -> PathBuf {
        self.path(&format!("data-{node}"))
    }

    /// The last token that an app got. The sidecar granted it by itself.
    pub fn last_token(&self) -> u64 {
        self.expected["token"].as_u64().expect("is a number")
    }

    /// The fixtures up to 0.4.0 do not state their table version.
    pub fn has_version_5(&self) -> bool {
        self.expected["table_version"].as_u64() >= Some(5)
    }

    /// Checks the table after the whole log.
    pub fn assert_content(&self, table: &Table) {
        checker::check(table).expect("the invariants hold");
        let lock = |name: &str| {
            table
                .lock(&LockName::parse(name).expect("is valid"))
                .expect("exists")
        };
        for phase in ["early", "middle", "late"] {
            let lock = lock(&format!("{phase}/queue"));
            let claims = lock.holders.claims().chain(lock.queue.claims());
            let claims: Vec<_> = claims
                .map(|it| table.claim(*it).expect("is live"))
                .collect();
            let ids: Vec<_> = claims
                .iter()
                .map(|it| it.info.claim_id.to_string())
                .collect();
            assert_eq!(
                ids,
                ["holder", "first", "second"].map(|id| format!("{phase}-{id}"))
            );
            assert_eq!(
                (claims[0].info.priority, &*claims[0].info.trace_id),
                (3, TRACE_ID)
            );
        }
        let delegation = lock("late/delegated").holders.first().expect("is held");
        let Some(DelegationState::Granted { block, .. }) = table.delegation_state(*delegation)
        else {
            panic!("the delegation is lost");
        };
        assert!(block.tokens().any(|token| token.get() == self.last_token()));
        assert_eq!(
            block.last().map(|token| token.get()),
            Some(table.counters().last_token)
        );
        if self.has_version_5() {
            assert_fields_of_version_5(table);
        }
        if self.expected["table_version"].as_u64() >= Some(6) {
            assert_classes_of_version_6(table);
        }
    }
}

fn assert_classes_of_version_6(table: &Table) {
    let edges = table.lock_order_edges();
    let edges = edges.filter(|(before, ..)| before.as_str() == "classes/nightly-");
    let taken: BTreeSet<&str> = edges.map(|(_, after, _)| after.as_str()).collect();
    assert_eq!(
        taken,
        BTreeSet::from(["db1/early", "db1/middle", "db1/late"])
    );
}

fn assert_fields_of_version_5(table: &Table) {
    let holder_and_waiter = |name: String| {
        let name = LockName::parse(&name).expect("is valid");
        let lock = table.lock(&name).expect("exists");
        let claims = [lock.holders.claims().next(), lock.queue.claims().next()];
        claims.map(|claim| *claim.expect("is there"))
    };
    for phase in ["early", "middle", "late"] {
        for claim in holder_and_waiter(format!("{phase}/election")) {
            assert!(table.claim(claim).expect("is live").info.is_candidate());
        }
        for claim in holder_and_waiter(format!("{phase}/renewed")) {
            let lease = table.lease(claim).expect("is durable");
            assert_eq!(lease.default_ttl_ms(), 1_800_000);
        }
    }
    let quotas = table.pending_consents().flat_map(|it| &it.quota_prefixes);
    let quotas: Vec<&str> = quotas.map(|prefix| &**prefix).collect();
    assert_eq!(quotas, ["consent/"; 3]);
}

/// An unknown format must not make an operator throw data away.
pub fn assert_unknown_format(error: impl ToString) {
    let text = error.to_string();
    assert!(text.contains("newer version of Sidelock"), "{text}");
    assert!(
        !text.contains("damaged") && !text.contains("empty"),
        "{text}"
    );
}
