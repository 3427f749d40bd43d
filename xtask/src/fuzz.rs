//! `cargo xtask fuzz`: runs each target in `fuzz/`.

use std::process::Command;

use anyhow::{Context, Result};
use milena_system_tests::cargo::in_repository;
use milena_testkit::system;

use crate::test::show;

/// Options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The time for each target
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    // Only rustup's `cargo` takes a toolchain.
    let fuzzer = || in_repository(Command::new("cargo"), &["+nightly", "fuzz"]);
    let targets = system::output(fuzzer().arg("list")).context("this needs cargo-fuzz and a nightly toolchain")?;

    let time = format!("-max_total_time={}", args.seconds);
    for target in targets.lines() {
        show(fuzzer().args(["run", target, "--", &time, "-rss_limit_mb=1024"])).context(target.to_owned())?;
    }
    Ok(())
}
