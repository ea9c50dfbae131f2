//! Whether the tests and files exist that the documentation names.

use std::sync::LazyLock;

use crate::links::{pages, read};
use crate::{root, rust_files};

/// The file and the name of each test function.
static TESTS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let mut tests = Vec::new();
    for (file, text) in [rust_files("src"), rust_files("tests")].concat() {
        let mut is_test = false;
        for line in text.lines().map(str::trim) {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            if let Some(rest) = line.trim_start_matches("async ").strip_prefix("fn ")
                && std::mem::take(&mut is_test)
            {
                let name = rest.split('(').next().unwrap_or(rest);
                tests.push((file.clone(), name.to_owned()));
            }
        }
    }
    tests
});

fn page(name: &str) -> String {
    std::fs::read_to_string(root().join("docs").join(name)).expect("the page exists")
}

/// The texts between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Whether a test has exactly this name. In `module::name` it must be in that file or folder; `module::` is any test there.
fn test_exists(path: &str) -> bool {
    let (modules, name) = path.rsplit_once("::").unwrap_or(("", path));
    TESTS.iter().any(|(file, test)| {
        let is_in = |module: &str| {
            file.trim_end_matches(".rs")
                .split('/')
                .any(|part| part == module)
        };
        (test == name || path.ends_with("::")) && modules.split_terminator("::").all(is_in)
    })
}

#[test]
fn only_whole_names_of_tests_count() {
    assert!(test_exists("only_whole_names_of_tests_count"));
    assert!(test_exists("docs::only_whole_names_of_tests_count"));
    assert!(test_exists("tidy::docs::"));
    for wrong in [
        "only_whole_names",
        "links::only_whole_names_of_tests_count",
        "whole_names::",
        "test_exists",
        "",
    ] {
        assert!(!test_exists(wrong), "{wrong}");
    }
}

#[test]
fn the_page_about_tests_names_security_tests_that_exist() {
    let page = page("internals/testing.md");
    let tests: Vec<&str> = code_spans(&page)
        .filter(|code| code.starts_with("tls: "))
        .collect();
    assert!(!tests.is_empty(), "no tests are named");
    for test in tests {
        assert!(
            test_exists(&test.replace(": ", "::")),
            "there is no test {test}"
        );
    }
}

#[test]
fn every_protocol_rule_names_its_tests() {
    for rule in page("internals/protocol.md").split("\n### ").skip(1) {
        let (title, text) = rule.split_once('\n').expect("a title and a text");
        let (_, tests) = text.split_once("*Test").unwrap_or_default();
        let tests = tests.split("\n\n").next().unwrap_or_default();
        let mut tests = code_spans(tests).peekable();
        assert!(tests.peek().is_some(), "{title}: no tests are named");
        for test in tests {
            assert!(test_exists(test), "{title}: there is no test {test}");
        }
    }
}

/// `scripts/simulation/mutants` runs these tests, but that takes minutes.
#[test]
fn every_mutant_names_a_test_that_exists() {
    for (_, text) in rust_files("src/mutants") {
        let tests = text.lines().filter_map(|line| line.split_once(" by \""));
        for (mutant, test) in tests {
            // A simulation has a number instead of a test.
            let test = test.trim_end_matches("\",").split(' ').nth(1);
            let name = test.filter(|test| test.parse::<u64>().is_err());
            assert!(name.is_none_or(test_exists), "{mutant}: no test {name:?}");
        }
    }
}

#[test]
fn files_that_the_docs_name_exist() {
    let mut missing = Vec::new();
    for path in [
        pages(&root().join("docs")),
        vec![root().join("CONTRIBUTING.md")],
    ]
    .concat()
    {
        let page = read(&path);
        for code in code_spans(&page).filter(|code| !code.contains([' ', '*'])) {
            let mut folders = ["src/", "tests/", "scripts/", "docs/"].iter();
            let is_path = folders.any(|folder| code.starts_with(folder));
            if is_path && !root().join(code).exists() {
                missing.push(format!("{}: {code}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing files: {missing:#?}");
}

#[test]
fn every_source_file_says_what_it_is_for() {
    for folder in ["src", "loadtest/src"] {
        for (file, text) in rust_files(folder) {
            let is_module_list = file.ends_with("mod.rs");
            assert!(
                text.starts_with("//! ") || is_module_list,
                "{folder}/{file} must begin with `//! ` and a sentence"
            );
        }
    }
}
