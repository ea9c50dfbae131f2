//! The observed orders of lock classes, and the orders that policies declare.

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::views::diagnostics::LockOrderView;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

/// Lock classes of one reported cycle.
const CYCLE_CLASSES_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetLockOrder;

convert_struct!(GetLockOrder <=> v1::LockOrderQuery {});

impl Query for GetLockOrder {
    type Output = LockOrderView;
    type Reply = v1::LockOrder;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        source.read(|table| table.lock_order_view(visible))
    }

    fn shorten(reply: &mut Self::Reply) {
        for edge in &mut reply.edges {
            edge.closed_cycle.truncate(CYCLE_CLASSES_MAX);
        }
        let edge_count = reply.edges.len();
        truncate_to_bytes(&mut reply.edges, LIST_BYTES_MAX);
        reply.missed_edges += (edge_count - reply.edges.len()) as u64;
    }

    /// Classes keep the cluster's names, as the prefixes of policies do.
    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for (_, _, edge) in &mut output.edges {
            edge.sample.held = prefix.strip(&edge.sample.held);
            edge.sample.taken = prefix.strip(&edge.sample.taken);
        }
    }

    /// Clusters observe the same classes and have the same policies, so each edge and declaration appears once.
    fn merge(&self, mut one: Self::Output, mut other: Self::Output) -> Self::Output {
        one.edges.append(&mut other.edges);
        one.edges.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
        one.edges.dedup_by(|next, kept| {
            let is_same = next.0 == kept.0 && next.1 == kept.1;
            if is_same {
                if kept.2.closed_cycle.is_empty() {
                    std::mem::swap(next, kept);
                }
                kept.2.count += next.2.count;
            }
            is_same
        });
        one.missed_edges += other.missed_edges;
        other.declared.retain(|it| !one.declared.contains(it));
        one.declared.append(&mut other.declared);
        one.declared.sort_by(|a, b| a.after.cmp(&b.after));
        one.violated_policies.append(&mut other.violated_policies);
        one
    }
}
