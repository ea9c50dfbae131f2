//! Finds the program that cargo has built for the running test.

use std::io::Write;

const VARIABLE: &str = "CARGO_BIN_EXE_sidelock";

/// Cargo sets the variable when it runs a test, and so do the scripts that run test programs themselves. The path cannot be
/// derived from that of the test: with a shared cache, another checkout's program may lie beside it.
pub fn path() -> String {
    let path = std::env::var(VARIABLE).ok();
    path.filter(|it| std::path::Path::new(it).is_file())
        .unwrap_or_else(|| {
            // A panic would fail only this test, and so count as the discovery of a mutant.
            writeln!(
                std::io::stderr(),
                "{VARIABLE} names no program: run this test with cargo"
            )
            .ok();
            std::process::exit(2)
        })
}
