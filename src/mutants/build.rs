//! Keeps the deliberate bugs out of release builds. One of them switches authorization off.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if cfg!(feature = "mutants") && std::env::var("PROFILE").is_ok_and(|name| name == "release") {
        println!(
            "cargo::error=a release build must not have the feature `mutants`: build without it"
        );
    }
}
