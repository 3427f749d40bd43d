//! Links the default release build with the options that make it smaller, where this machine supports them.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, io};

/// Merging identical functions needs lld, and compact relocations need glibc 2.36.
const OPTIONS: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // The `dist` build and cross builds are for other machines.
    if env::var("OPT_LEVEL").as_deref() != Ok("z") || env::var("HOST") != env::var("TARGET") {
        return;
    }
    for option in OPTIONS.into_iter().filter(|option| works(option).unwrap_or(false)) {
        println!("cargo::rustc-link-arg-bins={option}");
    }
}

/// Whether an empty program links with `option`, and runs.
fn works(option: &str) -> io::Result<bool> {
    let variable = |name: &str| env::var(name).map_err(io::Error::other);
    let program = PathBuf::from(variable("OUT_DIR")?).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() {}")?;
    let mut rustc = Command::new(variable("RUSTC")?);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    rustc.args(variable("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={option}")).arg(source).arg("-o").arg(&program);
    Ok(rustc.output()?.status.success() && Command::new(program).output()?.status.success())
}
