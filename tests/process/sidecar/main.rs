//! Sidecars with a real node, and a proxy between them that can interrupt the connection.

mod bounds;
mod claims;
mod cuts;
mod cycles;
mod old_nodes;
mod restored;
mod wrong_replies;
