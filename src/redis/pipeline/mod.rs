//! The commands of one connection run side by side, so that they share commits.

mod gate;
pub mod replies;
pub mod ticket;
