//! `cargo xtask optimize`: the `dist` build with profile-guided optimization. An instrumented build counts branches
//! under kbench's loads, and the final build places hot code together. A request that runs with cold CPU caches then
//! has fewer instruction cache misses.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_system_tests::system;
use milena_testkit::server::{Kind, Options};

use crate::bench::{build, figures, load};
use crate::cargo::{cargo, host, target_dir};

/// The training loads, as kbench arguments. Code that none of them reaches is treated as cold.
const LOADS: &[&str] = &[
    "produce --connections 1 --depth 1 --record-bytes 100 --records 1",
    "produce --connections 16 --depth 5 --record-bytes 100 --records 1 --idempotent",
    "produce --connections 1 --depth 1 --spread 12 --records 8 --idempotent --warmup 0 --max-mib 1024",
    "produce --spread 3 --warmup 0 --max-mib 256 --topic read --keep",
    "produce --spread 3 --record-bytes 100 --codec lz4 --warmup 0 --max-mib 256",
    "produce --spread 3 --payload json --codec zstd --warmup 0 --max-mib 64",
    "produce --spread 3 --payload json --codec gzip --config compression.type=snappy --warmup 0 --max-mib 16",
    "produce --spread 3 --payload json --codec snappy --config compression.type=gzip --warmup 0 --max-mib 16",
    "produce --partitions 1 --connections 16 --depth 1 --record-bytes 100 --records 1 --config flush.messages=1",
    "mix --connections 1 --spread 12 --records 8 --rate 100000 --fanout 1",
    "mix --connections 1 --spread 12 --records 1 --record-bytes 100 --rate 20000 --fanout 4 --idle 100",
    "fetch --topic read",
    "call --api metadata --connections 16",
    "call --api api-versions --connections 16",
    "call --api connection --connections 16",
    "call --api offset-commit --connections 16",
    "transact --connections 16 --records 10 --record-bytes 100",
    "groups --groups 20 --heartbeat-ms 1000 --rebalance-ms 2000 --warmup 5",
    "compact --mib 32 --keys 5000 --segment-bytes 8388608",
];

/// Builds `target/optimized/milena`.
pub(crate) fn run() -> Result<()> {
    let profdata = profdata()?;
    let kbench = build("release", "kbench")?;
    let folder = target_dir().join("optimized");
    let (counting, run) = (folder.join("counting"), folder.join("run"));
    // Only the instrumented build can be reused, because Cargo would not notice a changed profile.
    if run.exists() {
        fs::remove_dir_all(&run)?;
    }
    let (counts, profile) = (run.join("counts"), run.join("milena.profdata"));
    train(build_with(&counting, &[&format!("-Cprofile-generate={}", counts.display())])?, &kbench)?;
    let merged = Command::new(profdata).args(["merge", "--output"]).args([&profile, &counts]).status()?;
    ensure!(merged.success(), "llvm-profdata can't read the counts");
    // Code that the loads do not reach, such as the client, is still optimized for speed and not for size.
    let flags = [&format!("-Cprofile-use={}", profile.display()), "-Cllvm-args=-pgso=false"];
    fs::rename(build_with(&run, &flags)?, binary())?;
    println!("{}", binary().display());
    Ok(())
}

/// The path of the binary that [`run`] built last.
pub(crate) fn built() -> Result<PathBuf> {
    ensure!(binary().exists(), "there is no optimized build: run `cargo xtask optimize`");
    Ok(binary())
}

fn binary() -> PathBuf {
    target_dir().join("optimized/milena")
}

/// Runs all loads against a broker, which writes its profile counts when it stops.
fn train(binary: PathBuf, kbench: &Path) -> Result<()> {
    let mut server = Options::new(Kind::Milena(binary)).set("log.segment.delete.delay.ms", "100").start()?;
    for arguments in LOADS {
        eprintln!("kbench {arguments}");
        let rest = match arguments.split(' ').next() {
            Some("compact") => format!("--data-dir {}", server.data_dir().display()),
            _ => "--duration 2".to_owned(),
        };
        figures(load(kbench, &format!("{arguments} {rest}"), &server)?).with_context(|| server.log_tail(20))?;
    }
    ensure!(server.stop()?.success(), "the broker did not shut down cleanly:\n{}", server.log_tail(20));
    Ok(())
}

/// The `dist` build with these flags in place of `RUSTFLAGS`, in a directory of its own. Naming the target keeps the
/// flags away from build scripts.
fn build_with(folder: &Path, flags: &[&str]) -> Result<PathBuf> {
    let host = host()?;
    let mut command = cargo(&["build", "--profile", "dist", "--package", "milena", "--target", &host, "--target-dir"]);
    command.arg(folder).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    ensure!(command.status()?.success(), "milena does not build with {}", flags.join(" "));
    Ok(folder.join(host).join("dist/milena"))
}

/// Finds an llvm-profdata of rustc's LLVM version, in the toolchain or on the path. Other versions cannot read the
/// counts.
fn profdata() -> Result<PathBuf> {
    let rustc = system::output(Command::new("rustc").arg("-vV"))?;
    let llvm = rustc.split("LLVM version: ").nth(1).and_then(|version| version.split('.').next());
    let version_line = format!("LLVM version {}.", llvm.context("rustc reports no LLVM version")?);
    let libdir = system::output(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let own = Path::new(&libdir).with_file_name("bin/llvm-profdata");
    let fits = |program: &PathBuf| {
        system::output(Command::new(program).arg("--version")).is_ok_and(|text| text.contains(&version_line))
    };
    let found = [own, "llvm-profdata".into()].into_iter().find(fits);
    found.with_context(|| format!("no llvm-profdata of {version_line}x: `rustup component add llvm-tools` has it"))
}
