//! Sidecars as real processes that stop, restart, lose their network or are paused.

use sidelock_testkit::cluster::test_cluster;

mod cached;
mod client_streams;
mod cuts;
mod delegations;
mod drain;
mod durable;
mod members;
mod net;
mod overload;
use sidelock_testkit::cluster::pod;
mod restart;
