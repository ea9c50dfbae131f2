pub mod background_search;
pub mod detection;
pub mod found_deadlock;
pub mod lock_order;
pub(crate) mod wait_changes;
pub mod wait_graph;
