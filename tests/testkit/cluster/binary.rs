//! Finds the program that cargo has built for the running test.

/// Cargo sets `CARGO_BIN_EXE_sidelock` only for the tests themselves. It puts them into `deps/`, beside the program.
pub fn path() -> String {
    let test = std::env::current_exe().expect("the test has a path");
    let folder = test.ancestors().nth(2).expect("the test is in deps/");
    folder.join("sidelock").display().to_string()
}
