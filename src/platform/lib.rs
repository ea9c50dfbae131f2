//! Services of the operating system: clocks, storage, sockets and file descriptors. Simulations replace some of it.

pub mod accept_loop;
pub mod backoff;
pub mod clock;
pub mod connection_limit;
pub mod delay_gauge;
pub mod detached;
pub mod directory_lock;
pub mod file_descriptors;
pub mod guarded_body;
pub mod host;
pub mod listener;
pub mod memory_budget;
pub mod memory_limit;
pub mod os;
pub mod private_files;
pub mod process_tree;
pub mod runtime_thread;
pub mod storage_engine;

/// The version of this program. In a release, the commit follows in parentheses.
pub const VERSION: &str = env!("SIDELOCK_VERSION");

/// Takes about half the CPU time of glibc's allocator on the path of a claim. It is declared here because `make build` does not
/// optimise the crate of the binary, where each allocation would take three more calls.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
