//! The binary `sidelock`. All code is in the library.

/// Decision 15 has the reason.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    sidelock::cli::main()
}
