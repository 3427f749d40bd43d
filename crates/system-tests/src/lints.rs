//! Formatters, linters and type checkers. `cargo xtask test` runs Clippy and rustdoc itself, because they compile.

use std::process::Command;

use anyhow::Result;
use milena_testkit::tool::Tool::{
    Actionlint, Avro, CargoDeny, ConsoleLinters, GoClient, Kafka, NodeSecure, PythonPackages, RustTarget, Rustfmt,
    ShellCheck,
};
use milena_testkit::{cache, oracle, system};

use crate::Part::{Compatibility, Default};
use crate::cargo::{cargo, in_repository, target_dir};
use crate::{Test, languages};

/// The other Java programs are linted when a test compiles them.
const JAVA_PROGRAMS: [&str; 6] = [
    "compat/avro/AvroVerdicts.java",
    "compat/mirror/Billing.java",
    "compat/mirror/Reader.java",
    "compat/protocol/Vectors.java",
    "compat/relay/Clicks.java",
    "crates/security/tests/suite/certificates/Verdicts.java",
];
const PYTHON_SOURCES: [&str; 9] = [
    "compat/cluster/share.py",
    "compat/cluster/workload.py",
    "compat/mirror/reader.py",
    "compat/mirror/reader_kafka_python.py",
    "compat/policies/refused.py",
    "compat/registry/serializers.py",
    "compat/security/secure_client.py",
    "examples/first-application/python",
    "python/milena",
];
/// These import a library that no test installs, so mypy cannot check them.
const UNTYPED_PYTHON_SOURCES: [&str; 1] = ["examples/connect/read_table.py"];
const SHELL_SCRIPTS: [&str; 13] = [
    ".ci/run",
    "crates/system-tests/sandbox/cloud",
    "crates/system-tests/sandbox/common.sh",
    "crates/system-tests/sandbox/engine",
    "crates/system-tests/sandbox/kubernetes",
    "crates/system-tests/sandbox/machine",
    "crates/system-tests/sandbox/roots",
    "crates/system-tests/sandbox/sandbox",
    "deploy/debian/control/postinst",
    "deploy/debian/control/postrm",
    "deploy/debian/control/prerm",
    "docker/build",
    "xtask/apt-install",
];
const MACOS: &str = "aarch64-apple-darwin";

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("lints/fmt", Default, &[Rustfmt], |_| system::run(&mut cargo(&["fmt", "--all", "--check"]))),
        Test::new("lints/deny", Default, &[CargoDeny], |_| deny()),
        Test::new("lints/console", Default, &[ConsoleLinters], |_| console()),
        Test::new("lints/java", Default, &[Kafka, Avro], |_| java()),
        Test::new("lints/python", Default, &[PythonPackages], |_| python()),
        Test::new("lints/shell", Default, &[ShellCheck], |_| shell()),
        Test::new("lints/workflow", Default, &[Actionlint], |_| workflow()),
        Test::new("lints/go", Compatibility, &[GoClient], |_| go()),
        Test::new("lints/node", Compatibility, &[NodeSecure], |_| node()),
        Test::new("lints/macos", Compatibility, &[RustTarget(MACOS)], |_| macos()),
    ]
}

/// Checks the dependencies against `deny.toml`.
fn deny() -> Result<()> {
    let deny = Command::new(CargoDeny.find()?.join("bin/cargo-deny"));
    system::run(&mut in_repository(deny, &["--locked", "--workspace", "check", "licenses", "bans", "sources"]))
}

fn console() -> Result<()> {
    // The linters look for their packages in the directories above the scripts.
    let packages = ConsoleLinters.find()?;
    let copy = tempfile::tempdir_in(&packages)?;
    system::run(Command::new("cp").arg("-R").arg(cache::repository().join("crates/console/.")).arg(copy.path()))?;

    for (tool, args) in [("eslint", &[][..]), ("tsc", &[]), ("tsc", &["--project", "fixtures"])] {
        system::run(Command::new(packages.join("node_modules/.bin").join(tool)).args(args).current_dir(&copy))?;
    }
    Ok(())
}

fn java() -> Result<()> {
    let clients = oracle::jars()?.join(format!("kafka-clients-{}.jar", oracle::VERSION));
    let class_path = std::env::join_paths([Avro.find()?.join("*"), clients])?;
    let classes = tempfile::tempdir()?;

    let mut javac = in_repository(Command::new("javac"), &["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror"]);
    system::run(javac.arg("-cp").arg(class_path).arg("-d").arg(classes.path()).args(JAVA_PROGRAMS))
}

fn python() -> Result<()> {
    let bin = PythonPackages.find()?.join("bin");
    for args in [["check", "--select=E,F,W,B,I"], ["format", "--diff"]] {
        let mut ruff = in_repository(Command::new(bin.join("ruff")), &args);
        ruff.args(["--no-cache", "--line-length=120"]);
        system::run(ruff.args(PYTHON_SOURCES).args(UNTYPED_PYTHON_SOURCES).args(crate::test_frameworks::PYTHON_TESTS))?;
    }

    let mut mypy = in_repository(Command::new(bin.join("mypy")), &["--strict", "--cache-dir"]);
    system::run(mypy.arg(target_dir().join("mypy")).args(PYTHON_SOURCES))
}

fn shell() -> Result<()> {
    let mut shellcheck = in_repository(Command::new(ShellCheck.find()?.join("bin/shellcheck")), &SHELL_SCRIPTS);
    system::run(shellcheck.arg("--source-path=SCRIPTDIR"))
}

fn workflow() -> Result<()> {
    let actionlint = Command::new(Actionlint.find()?.join("bin/actionlint"));
    system::run(&mut in_repository(actionlint, &[".github/workflows/ci.yml"]))
}

fn go() -> Result<()> {
    system::run(languages::go("compat/go").args(["vet", "./kafka-go", "./reader", "./sarama", "./secure", "./share"]))
}

fn node() -> Result<()> {
    // ESLint looks for its packages in the directories above its configuration.
    let packages = NodeSecure.find()?;
    let copy = tempfile::tempdir_in(&packages)?;
    let mut cp = in_repository(Command::new("cp"), &["compat/mirror/reader.mjs", "compat/security/eslint.config.mjs"]);
    system::run(cp.arg(copy.path()))?;
    system::run(Command::new(packages.join("node_modules/.bin/eslint")).current_dir(&copy))
}

/// Type-checks Milena for macOS, which needs that target's standard library but no linker or SDK.
fn macos() -> Result<()> {
    /// The `links` name of aws-lc-sys. Its build script also selects the bindings, and tells aws-lc-rs of the headers.
    const AWS_LC: &str = "aws_lc_0_48_0";

    let mut command = cargo(&["check", "--quiet", "--locked", "--target", MACOS, "--target-dir"]);
    command.arg(target_dir().join("macos"));
    // These overrides replace the build scripts that compile C.
    for library in ["zstd", "lz4", AWS_LC] {
        command.args(["--config", &format!("target.{MACOS}.{library}.rustc-link-lib=[]")]);
    }
    command.args([
        "--config",
        &format!("target.{MACOS}.{AWS_LC}.rustc-cfg=['universal', 'aws_lc_has_native_private_seed']"),
    ]);
    command.args(["--config", &format!("target.{MACOS}.{AWS_LC}.include=''")]);
    system::run(&mut command)
}
