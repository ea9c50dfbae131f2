//! A real Sidelock for tests, and lock objects for mocks.

mod dev_server;
mod fake_lock;
mod test_server;

pub use fake_lock::FakeLock;
pub use test_server::TestServer;
