pub mod apply_context;
pub mod deferred_queues;
pub mod delegation_state;
pub mod history;
pub mod lock_table;
pub mod record_details;
pub mod stored_objects;
pub mod unstored_changes;
