pub mod background_search;
mod cycle_filter;
pub mod detection;
pub mod found_deadlock;
mod links;
pub mod lock_order;
pub(crate) mod order_index;
pub(crate) mod wait_changes;
pub mod wait_graph;
