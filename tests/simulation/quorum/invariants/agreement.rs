//! Nodes that have applied the same log entries have the same lock table, and each table is consistent.

use std::collections::BTreeMap;

use sidelock::table::Table;
use sidelock::table::invariants::checker;

/// `tables` has the number of each node, the index of its last applied entry, and its lock table.
pub fn check(tables: &[(usize, u64, Table)]) -> Result<(), String> {
    let mut by_index: BTreeMap<u64, (usize, &Table)> = BTreeMap::new();
    for (node, index, table) in tables {
        checker::check(table).map_err(|broken| format!("node {node}: {broken}"))?;
        match by_index.get(index) {
            None => {
                by_index.insert(*index, (*node, table));
            }
            Some((_, other)) if *other == table => {}
            Some((other, _)) => {
                return Err(format!(
                    "nodes {other} and {node} have different tables at index {index}"
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sidelock::table::command::{Command, OpenSession};
    use sidelock::table::id::{Generation, SessionKey};

    use super::*;

    fn with_session(key: u128) -> Table {
        let mut table = Table::default();
        table.apply(1, &Command::OpenSession(open(key)));
        table
    }

    fn open(key: u128) -> OpenSession {
        OpenSession {
            key: SessionKey(key),
            ttl_ms: 3_000,
            identity: Arc::from("pod"),
            generation: Generation(1),
            principal: None,
            name_prefix: "".into(),
        }
    }

    #[test]
    fn different_tables_at_the_same_index_are_an_error() {
        let (one, other) = (with_session(1), with_session(2));
        let same = [(0, 1, one.clone()), (1, 1, one.clone())];
        check(&same).expect("the same table");
        let later = [(0, 1, one.clone()), (1, 2, other.clone())];
        check(&later).expect("different indexes");
        check(&[(0, 1, one), (1, 1, other)]).expect_err("different tables");
    }
}
