//! Nodes that have applied the same log entries have the same lock table, and each table is consistent.

use sidelock::table::Table;
use sidelock::table::invariants::checker;

/// `applied` has the number of each node and the index of its last applied entry. `read` lends the lock table of a node,
/// because copies would cost more than the checks.
pub fn check(
    applied: &[(usize, u64)],
    read: impl Fn(usize, &dyn Fn(&Table) -> Result<(), String>) -> Result<(), String>,
) -> Result<(), String> {
    for (place, &(node, index)) in applied.iter().enumerate() {
        let earlier = applied[..place].iter().find(|it| it.1 == index);
        read(node, &|table| match earlier {
            None => checker::check(table).map_err(|broken| format!("node {node}: {broken}")),
            Some(&(other, _)) => read(other, &|checked| match checked == table {
                true => Ok(()),
                false => Err(format!(
                    "nodes {other} and {node} have different tables at index {index}"
                )),
            }),
        })?;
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
        let tables = [1, 1, 2].map(with_session);
        let compare = |applied: [_; 2]| check(&applied, |node, read| read(&tables[node]));
        compare([(0, 1), (1, 1)]).expect("the same table");
        compare([(0, 1), (2, 2)]).expect("different indexes");
        compare([(0, 1), (2, 1)]).expect_err("different tables");
    }
}
