//! `sidelock drill`: shows that a backup can be restored, with a throw-away cluster on this machine.

mod checks;
mod command;
mod fleet_member;
mod test_cluster;

pub use self::command::{Args, run};
