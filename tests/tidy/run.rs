//! Checks of the project's structure that neither the compiler nor clippy can do. `cargo test -p sidelock-tidy` runs
//! them in seconds.

mod docs;
mod environment;
mod fallbacks;
mod import_graph;
mod imports;
mod links;
mod portability;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The root of the repository.
fn root() -> &'static Path {
    static ROOT: LazyLock<PathBuf> =
        LazyLock::new(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    &ROOT
}

/// The name and the text of each Rust file in a folder.
fn rust_files(folder: &str) -> Vec<(String, String)> {
    let top = root().join(folder);
    let mut folders = vec![top.clone()];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir().expect("the folder exists") {
            let path = entry.expect("the folder is readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(&top).expect("it is inside").display();
                let text = std::fs::read_to_string(&path).expect("the file is readable");
                files.push((name.to_string(), text));
            }
        }
    }
    files.sort();
    files
}

/// The same without the files of packages further inside, such as `src/table`.
fn package_files(folder: &str) -> Vec<(String, String)> {
    let mut files = rust_files(folder);
    files.retain(|(file, _)| {
        let folders = Path::new(file).ancestors().skip(1);
        let mut inner = folders.filter(|inner| !inner.as_os_str().is_empty());
        !inner.any(|inner| root().join(folder).join(inner).join("Cargo.toml").exists())
    });
    files
}
