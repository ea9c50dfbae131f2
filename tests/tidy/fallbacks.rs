//! Code for the servers of an earlier release goes when that release is no longer one of the two previous ones.

use crate::{root, rust_files};

/// Followed by the newest release that needs the code, and a colon.
const TAG: &str = "Fallback for ";

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).expect("the file is readable")
}

/// The two previous releases, newest first.
fn supported_releases() -> Vec<String> {
    let list = read("tests/compat/releases.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let versions = lines.filter_map(|line| line.split_whitespace().next());
    versions.take(2).map(str::to_owned).collect()
}

#[test]
fn each_fallback_is_for_a_supported_release() {
    let supported = supported_releases();
    for (file, text) in rust_files("src") {
        for tagged in text.split(TAG).skip(1) {
            let release = tagged.split([':', '\n']).next().unwrap_or_default();
            assert!(
                supported.iter().any(|it| it == release),
                "src/{file}: delete the fallback for {release}, which is not in {supported:?}"
            );
        }
    }
}

#[test]
fn the_code_and_the_manual_name_the_supported_releases() {
    let supported = supported_releases();
    let (newer, older) = (&supported[0], &supported[1]);
    let constant = format!("Release([{}]);", older.replace('.', ", "));
    let sentence = format!("the two previous releases, {older} and {newer}");
    for (file, text) in [
        ("src/config/releases.rs", constant),
        ("docs/reference/compatibility.md", sentence),
    ] {
        assert!(read(file).contains(&text), "{file} lacks `{text}`");
    }
}
