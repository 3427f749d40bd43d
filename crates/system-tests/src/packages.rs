//! Installs the packages of `cargo xtask dist` outside the checkout, and runs them.

mod arch;
mod contents;
mod sources;

use std::fs;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::cache;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::tool::Tool::{Git, Python};
use tempfile::TempDir;

use crate::Part::Packages;
use crate::cargo::target_dir;
use crate::test_frameworks::run_python_tests;
use crate::{Build, Test, protocol, system};
pub use arch::{Arch, VERSION};
pub use contents::{CONTENTS, copy_contents};

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    for arch in [Arch::X86_64, Arch::Aarch64] {
        let test = |name, tools, run: fn(Arch, &Path) -> Result<()>| {
            let name = format!("packages/{}/{name}", arch.name());
            Test::new(name, Packages, tools, move |_| run(arch, &out_dir())).on(Build::Packages(arch))
        };
        tests.extend([test("deb", &[], deb), test("archive", &[], archive), test("wheel", &[Python], wheel)]);
    }

    let arm = Build::Packages(Arch::Aarch64);
    for shard in 1..=protocol::CASE_SHARDS {
        tests.push(Test::new(format!("arm/cases/{shard}"), Packages, &[], move |_| cases_on_arm(shard)).on(arm));
    }
    let files = Test::new("arm/files", Packages, &[], |_| exchange_directories(&out_dir()));
    tests.extend([
        files.on(arm).on(Build::Packages(Arch::X86_64)),
        Test::new("install/pip", Packages, &[Python], |_| pip_install(&cache::repository())),
        Test::new("install/cargo", Packages, &[Git], |_| sources::from_git()),
        Test::new("install/crates", Packages, &[], |_| sources::package()),
    ]);
    tests
}

/// The directory of the packages.
pub fn out_dir() -> PathBuf {
    target_dir().join("archive")
}

/// The contents of an archive, which are deleted with this value.
struct Unpacked {
    /// Runs its binary with glibc 2.28.
    milena: PathBuf,
    dir: TempDir,
}

impl Unpacked {
    /// Unpacks the archive in the directory `packages`.
    fn new(arch: Arch, packages: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        system::run(Command::new("tar").arg("-xzf").arg(packages.join(arch.archive())).current_dir(&dir))?;
        Ok(Self { milena: arch.launcher(&dir.path().join(arch.folder()).join("milena"), dir.path())?, dir })
    }
}

fn archive(arch: Arch, packages: &Path) -> Result<()> {
    system::run(
        Command::new("sha256sum").arg("--check").args(arch.files().map(|it| it + ".sha256")).current_dir(packages),
    )?;
    let Unpacked { milena, dir } = Unpacked::new(arch, packages)?;
    let root = dir.path().join(arch.folder());
    for (file, text) in [
        ("LICENSE", "Apache License"),
        ("NOTICE", "Apache Software Foundation"),
        ("THIRD-PARTY-LICENSES", "Zstandard"),
        ("README.md", "# Milena"),
        ("docs/start/install.md", VERSION),
        ("completions/_milena", "#compdef milena"),
        ("man/man1/milena-topic-create.1", "partitions"),
    ] {
        ensure!(
            fs::read_to_string(root.join(file)).is_ok_and(|it| it.contains(text)),
            "the archive's {file} lacks {text}"
        );
    }
    serve_a_record(&milena)
}

/// Only unpacks the package. `deploy/debian` installs that of this machine.
fn deb(arch: Arch, packages: &Path) -> Result<()> {
    let temp = tempfile::tempdir()?;
    let root = temp.path().join("root");
    system::run(Command::new("dpkg-deb").arg("--extract").arg(packages.join(arch.deb())).arg(&root))?;
    serve_a_record(&arch.launcher(&root.join("usr/bin/milena"), temp.path())?)
}

fn wheel(arch: Arch, packages: &Path) -> Result<()> {
    let wheel = packages.join(arch.wheel());
    let temp = tempfile::tempdir()?;
    let site = temp.path().join("site");
    let options = [
        "--no-deps",
        "--platform",
        &arch.platform_tag(),
        "--target",
        &site.to_string_lossy(),
        &wheel.to_string_lossy(),
    ];
    system::venv(&temp.path().join("venv"), &options)?;
    for file in ["py.typed", "THIRD-PARTY-LICENSES"] {
        ensure!(site.join("milena").join(file).is_file(), "the wheel has no {file}");
    }
    serve_a_record(&arch.launcher(&site.join("bin/milena"), temp.path())?)?;
    if arch == Arch::HOST { pip_install(&wheel) } else { Ok(()) }
}

/// Installs a wheel or a checkout into a new virtual environment, and tests the fixtures with no other program in `PATH`.
fn pip_install(path: &Path) -> Result<()> {
    let venv = tempfile::tempdir()?;
    let bin = system::venv(venv.path(), &[&path.to_string_lossy(), "pytest-xdist", "confluent-kafka"])?;
    run_python_tests(Command::new(bin.join("python")).env_clear().env("PATH", bin))
}

/// Starts a broker in a temporary directory, then writes and reads a record with the same binary.
fn serve_a_record(binary: &Path) -> Result<()> {
    let mut server = Options::new(Kind::Milena(binary.to_owned())).start()?;
    milena(binary, &server, "topic create greetings", "")?;
    milena(binary, &server, "produce greetings", "hello\n")?;
    let records = milena(binary, &server, "consume greetings --from beginning --exit", "")?;
    ensure!(records == "hello", "milena consume printed {records:?}");
    server.stop().map(drop)
}

fn cases_on_arm(shard: usize) -> Result<()> {
    let arm = Unpacked::new(Arch::Aarch64, &out_dir())?;
    protocol::cases(Options::new(Kind::Milena(arm.milena.clone())), shard)
}

/// Each architecture continues on the other's directory, after a clean stop and after a kill.
fn exchange_directories(packages: &Path) -> Result<()> {
    let both = [Unpacked::new(Arch::X86_64, packages)?, Unpacked::new(Arch::Aarch64, packages)?];
    for [first, second] in [[0, 1], [1, 0]].map(|order| order.map(|at| &both[at].milena)) {
        let mut server = Options::new(Kind::Milena(first.clone())).start()?;
        milena(first, &server, "topic create t -p 1 --config segment.bytes=1048576", "")?;
        let mut all = String::new();
        for (writer, reader, is_killed) in [(first, second, false), (second, first, true)] {
            let consumed = all.len();
            for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
                let records =
                    String::from_iter((0..1100).map(|number| format!("{codec} {is_killed} {number:01000}\n")));
                milena(writer, &server, &format!("produce t --compression {codec}"), &records)?;
                all += &records;
            }
            let unread = milena(writer, &server, "consume t -g readers --from beginning --exit", "")?;
            ensure!(unread == all[consumed..].trim_end(), "the group did not continue at its offset");
            if is_killed { server.kill() } else { server.stop() }?;
            server.set_kind(Kind::Milena(reader.clone()));
            server.start()?;
            let read = milena(reader, &server, "consume t --from beginning --exit", "")?;
            ensure!(read == all.trim_end(), "{} of {} bytes were read", read.len(), all.len());
        }
        server.stop()?;
        system::run(Command::new(second).args(["log", "verify"]).arg(server.data_dir()))?;
    }
    Ok(())
}

fn milena(binary: &Path, server: &Server, line: &str, input: &str) -> Result<String> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let mut command = Command::new(binary);
    command.args(line.split(' ')).args(["--bootstrap-server", &server.addr().to_string()]);
    system::output(command.stdin(stdin).current_dir(server.dir()))
}
