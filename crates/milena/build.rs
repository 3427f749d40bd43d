//! Links the debug binary at a fixed address. It has half a million relocations, which would take half the time of
//! a short command, and the tests run thousands. Optimized builds stay position-independent.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is = |variable: &str, value: &str| env::var(variable).is_ok_and(|actual| actual == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
