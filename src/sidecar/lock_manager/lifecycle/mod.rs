//! What happens to every kind of claim. The usual path is `admission.rs`, `grants.rs`, `ends.rs`.

mod admission;
mod blame;
mod deferred_waiters;
mod drain;
mod ends;
mod grants;
mod moving_claims;
mod self_waits;
mod timeouts;
mod withdrawals;
