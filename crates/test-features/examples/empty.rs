//! Cargo rejects a package without a target. See its manifest.

fn main() {}
