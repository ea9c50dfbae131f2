//! The binary `sidelock`. All code is in the library.

/// Takes about half the processor time of glibc's allocator on the path of a claim.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    sidelock::cli::main()
}
