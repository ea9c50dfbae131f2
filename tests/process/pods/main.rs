//! Sidecars as real processes that stop, restart, lose their network or are paused.

mod cached;
mod client_streams;
mod cuts;
mod delegations;
mod dev_defaults;
mod drain;
mod durable;
mod hot_locks;
mod idle;
mod late_nodes;
mod members;
mod net;
mod overload;
mod restart;
mod standbys;
mod versions;

#[test]
fn clusters_run_the_program_of_this_build() {
    let started = sidelock_testkit::cluster::binary::path();
    assert_eq!(started, env!("CARGO_BIN_EXE_sidelock"));
}
