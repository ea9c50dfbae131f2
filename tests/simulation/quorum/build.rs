//! Exports `getrandom` of `randomness.rs` from the test binary, because some crates look it up by name at runtime.

fn main() {
    println!("cargo:rustc-link-arg-tests=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo:rerun-if-changed=build.rs");
}
