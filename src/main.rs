//! The binary `sidelock`. All code is in the library.

fn main() -> std::process::ExitCode {
    sidelock::cli::main()
}
