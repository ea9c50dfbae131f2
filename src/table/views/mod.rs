pub mod contention;
pub mod diagnostics;
pub mod locks;
pub mod name_filter;
pub mod session_listing;
pub mod session_snapshot;
pub mod verify_token;
pub mod wait_chain;
