//! Conversions between the table and protobuf, the leader's timers, and sidecars' streams over real gRPC.

mod calls;
mod client;
mod convert;
mod deadlocks;
mod expiry;
mod leases;
mod long_history;
mod messages;
mod next_entry;
mod overload;
mod pipeline;
mod policy_feed;
mod rests;
mod sessions;
mod sweep;
mod test_leader;
