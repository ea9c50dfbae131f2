//! Tests start Sidelock without the settings of the developer's shell.

use crate::rust_files;

/// The ways in which tests name the binary.
const BINARY: [&str; 3] = ["env!(\"CARGO_BIN_EXE_", "binary::path()", "BINARY"];

#[test]
fn no_test_passes_its_environment_to_the_binary() {
    for (file, text) in rust_files("tests") {
        let mut programs = text.split("Command::new(").skip(1).map(str::trim_start);
        assert!(
            !programs.any(|program| BINARY.iter().any(|it| program.starts_with(it))),
            "tests/{file} must use sidelock_testkit::environment::clean_command"
        );
    }
}
