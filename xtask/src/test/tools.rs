//! The steps that each run a tool: formatters, linters, further builds and fuzzers.

use std::process::{Command, Output};

use anyhow::{Context, Result};
use milena_testkit::system::{self, Unavailable};
use milena_testkit::{cache, oracle};

use super::libtest::tail;
use super::{Outcome, Settings};
use crate::cargo::{LOWEST_PRIORITY, cargo, cargo_at, in_repository, target_dir};

pub(super) const JAVA_PROGRAMS: [&str; 3] = [
    "compat/avro/AvroVerdicts.java",
    "compat/relay/Clicks.java",
    "crates/security/tests/suite/certificates/Verdicts.java",
];

pub(super) const SHELL_SCRIPTS: [&str; 5] = [
    "crates/system-tests/data/try-deb.sh",
    "deploy/debian/control/postinst",
    "deploy/debian/control/postrm",
    "deploy/debian/control/prerm",
    "docker/build",
];

/// Runs a command that passes or fails as a whole.
pub(super) fn single(command: &mut Command) -> Result<Outcome> {
    let Output { status, stdout, stderr } = command.output()?;
    let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    Ok(if status.success() { Outcome::passed(1) } else { Outcome::failed(tail(&text, 60)) })
}

pub(super) fn fmt(_: &Settings) -> Result<Outcome> {
    system::need_component("rustfmt")?;
    single(&mut cargo(&["fmt", "--all", "--check"]))
}

/// Lints and type-checks the web console's scripts.
pub(super) fn scripts(_: &Settings) -> Result<Outcome> {
    system::need("npm")?;
    // npm writes next to its package file, so it works on a copy.
    let copy = tempfile::tempdir()?;
    system::run(Command::new("cp").arg("-R").arg(cache::repository().join("crates/console/.")).arg(copy.path()))?;
    system::run(Command::new("npm").args(["ci", "--ignore-scripts"]).current_dir(&copy))
        .context(Unavailable("ESLint and TypeScript".to_owned()))?;
    let mut outcome = Outcome::default();
    for (tool, args) in [("eslint", &[][..]), ("tsc", &[]), ("tsc", &["--project", "fixtures"])] {
        outcome
            .add(single(Command::new(copy.path().join("node_modules/.bin").join(tool)).args(args).current_dir(&copy))?);
    }
    Ok(outcome)
}

/// Lints the Java programs that only `--full` runs. The others are linted when they are built.
pub(super) fn java_lints(_: &Settings) -> Result<Outcome> {
    let clients = oracle::ensure_jars()?.join(format!("kafka-clients-{}.jar", oracle::VERSION));
    let class_path = std::env::join_paths([oracle::ensure_avro_jars()?.join("*"), clients])?;
    let classes = tempfile::tempdir()?;
    let mut javac = Command::new("javac");
    javac
        .args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-cp"])
        .arg(class_path)
        .arg("-d")
        .arg(classes.path());
    single(javac.args(JAVA_PROGRAMS).current_dir(cache::repository()))
}

/// Checks the dependencies against `deny.toml`.
pub(super) fn deny(_: &Settings) -> Result<Outcome> {
    let program = system::need_conda("cargo-deny", &["cargo-deny"], "cargo-deny")?.join("cargo-deny");
    single(&mut in_repository(
        Command::new(program),
        &["--locked", "--workspace", "check", "licenses", "bans", "sources"],
    ))
}

/// Lints the scripts of the packages.
pub(super) fn shell_lints(_: &Settings) -> Result<Outcome> {
    let bin = system::need_conda("shellcheck", &["shellcheck"], "shellcheck")?;
    single(Command::new(bin.join("shellcheck")).args(SHELL_SCRIPTS).current_dir(cache::repository()))
}

/// The build of the README's first command, whose instructions are counted.
pub(super) fn release(_: &Settings) -> Result<Outcome> {
    single(&mut cargo_at(LOWEST_PRIORITY, &["build", "--quiet", "--release", "--locked"]))
}

/// Type-checks Milena for macOS, which needs that target's standard library but no linker or SDK.
pub(super) fn macos(_: &Settings) -> Result<Outcome> {
    const TARGET: &str = "aarch64-apple-darwin";
    /// The `links` name of aws-lc-sys. Its build script also selects the bindings, and tells aws-lc-rs of the headers.
    const AWS_LC: &str = "aws_lc_0_48_0";
    system::need_target(TARGET)?;
    // A target directory of its own, so that the check does not hold the lock of the debug build.
    let mut command = cargo_at(LOWEST_PRIORITY, &["check", "--quiet", "--locked", "--target", TARGET, "--target-dir"]);
    command.arg(target_dir().join("macos"));
    // These overrides replace the build scripts that compile C.
    for library in ["zstd", "lz4", AWS_LC] {
        command.args(["--config", &format!("target.{TARGET}.{library}.rustc-link-lib=[]")]);
    }
    command.args([
        "--config",
        &format!("target.{TARGET}.{AWS_LC}.rustc-cfg=['universal', 'aws_lc_has_native_private_seed']"),
    ]);
    command.args(["--config", &format!("target.{TARGET}.{AWS_LC}.include=''")]);
    single(&mut command)
}

/// Runs each fuzz target for ten seconds per round.
pub(super) fn fuzz(_: &Settings) -> Result<Outcome> {
    let fuzzer = |args: &[&str]| {
        let mut command = Command::new("nice");
        command.args(["cargo", "+nightly", "fuzz"]).args(args).current_dir(cache::repository());
        command
    };
    let targets = match fuzzer(&["list"]).output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into_owned(),
        _ => return Err(Unavailable("cargo-fuzz and a nightly toolchain".to_owned()).into()),
    };
    let time = format!("-max_total_time={}", 10 * milena_testkit::rounds());
    let mut outcome = Outcome::default();
    for target in targets.lines() {
        let mut result = single(&mut fuzzer(&["run", target, "--", &time, "-rss_limit_mb=1024"]))?;
        result.failures.iter_mut().for_each(|failure| *failure = format!("{target}\n{failure}"));
        outcome.add(result);
    }
    Ok(outcome)
}
