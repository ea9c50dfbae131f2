pub(crate) mod dirty_keys;
pub mod holders;
pub mod lock_queue;
pub mod occupancy;
pub mod shares;
pub mod small_set;
pub mod work_budget;
