//! Sidecars with a real node, and a proxy between them that can interrupt the connection.

mod claims;
mod cuts;
mod cycles;
mod restored;
use sidelock_testkit::cluster::proxied_node;
mod wrong_replies;
