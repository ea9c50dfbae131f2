//! Replaces each merge key (`<<: *defaults`) by the entries that it names: <https://yaml.org/type/merge.html>.
//!
//! The aliases are expanded and counted before this runs, and merging only moves or drops nodes.

use std::collections::BTreeSet;

use super::tree::{Node, Value};

const MERGE_KEY: &str = "<<";

/// A mapping's own keys win over merged ones, and an earlier mapping of a list wins over a later one.
///
/// # Errors
/// The number of a node that is merged, but is not a mapping.
pub(super) fn resolve(node: &mut Node) -> Result<(), usize> {
    let entries = match &mut node.value {
        Value::Map(entries) => entries,
        Value::List(items) => return items.iter_mut().try_for_each(resolve),
        Value::Blank | Value::Null | Value::Text(_) => return Ok(()),
    };
    entries.iter_mut().try_for_each(|(_, it)| resolve(it))?;
    let is_merge = |(key, _): &(Node, Node)| key.text() == Some(MERGE_KEY);
    let Some(index) = entries.iter().position(is_merge) else {
        return Ok(());
    };
    let (_, merged) = entries.remove(index);
    let sources = match merged.value {
        Value::List(items) => items,
        _ => vec![merged],
    };
    for source in sources {
        match source.value {
            Value::Map(more) => entries.extend(more),
            _ => return Err(source.number),
        }
    }
    let mut seen = BTreeSet::new();
    entries.retain(|(key, _)| seen.insert(key.text().map(str::to_owned)));
    Ok(())
}
