//! The lock manager's components for leases that the cluster keeps. The claims themselves are in `claims/`.

pub mod call_queue;
pub mod calls;
pub mod give_backs;
pub mod promises;
