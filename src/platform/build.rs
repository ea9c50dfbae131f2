//! Sets the text of `sidelock --version`.

fn main() {
    // Only releases have the commit: otherwise each commit would compile everything again.
    println!("cargo:rerun-if-env-changed=SIDELOCK_COMMIT");
    let commit = std::env::var("SIDELOCK_COMMIT").unwrap_or_default();
    let version = format!("{} ({commit})", env!("CARGO_PKG_VERSION"));
    let version = version.trim_end_matches(" ()");
    println!("cargo:rustc-env=SIDELOCK_VERSION={version}");
}
