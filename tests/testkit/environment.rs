//! Keeps the `SIDELOCK_*` and `OTEL_*` variables of the developer's shell away from the code under test.

use std::ffi::{OsStr, OsString};
use std::process::Command;

/// The only variable of the tests that the code under test reads.
const MUTANT_VARIABLE: &str = "SIDELOCK_MUTANT";

fn is_setting(name: &str) -> bool {
    (name.starts_with("SIDELOCK_") || name.starts_with("OTEL_")) && name != MUTANT_VARIABLE
}

fn inherited_settings() -> impl Iterator<Item = OsString> {
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(|name| is_setting(&name.to_string_lossy()))
}

/// For Sidelock, and for any program that starts it. Variables that the caller sets afterwards apply.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in inherited_settings() {
        command.env_remove(name);
    }
    command
}

/// For a test whose own process reads such variables, which safe code cannot remove. If there are any, this runs the calling
/// test in a process without them, and returns true: the caller then returns at once.
#[must_use]
pub fn has_passed_in_clean_process() -> bool {
    let has_settings = inherited_settings().next().is_some();
    if has_settings {
        let thread = std::thread::current();
        assert_passes_with(thread.name().expect("libtest names its threads"), &[]);
    }
    has_settings
}

/// Runs one test of this program in a new process, whose only settings are `variables`.
pub fn assert_passes_with(test: &str, variables: &[(&str, &str)]) {
    let output = clean_command(std::env::current_exe().expect("this program has a path"))
        .args([test, "--exact", "--include-ignored"])
        .envs(variables.iter().copied())
        .output()
        .expect("this program can be started");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // Indented, so that the scripts do not count the inner test.
    assert!(
        text.contains("ok. 1 passed"),
        "{}",
        text.replace('\n', "\n    ")
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_telemetry_are_settings_but_the_mutant_is_not() {
        assert!(is_setting("SIDELOCK_TLS_CA") && is_setting("OTEL_SDK_DISABLED"));
        assert!(!is_setting("SIDELOCK_MUTANT") && !is_setting("PATH"));
    }
}
