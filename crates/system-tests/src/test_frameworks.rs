//! Milena in users' tests: the Python package, and `examples/` in each language.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::tool::Tool::{GoExample, Junit, NodeExample, PythonPackages};

use crate::Part::Default;
use crate::languages::{node_project, python};
use crate::storage::binary;
use crate::{Test, system};

pub(crate) const PYTHON_TESTS: [&str; 2] = ["python/tests", "examples/pytest"];

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("frameworks/pytest", Default, &[PythonPackages], |it| pytest(binary(it)?)),
        Test::new("frameworks/junit", Default, &[Junit], |it| junit(binary(it)?)),
        Test::new("frameworks/go", Default, &[GoExample], |it| go(binary(it)?)),
        Test::new("frameworks/nodejs", Default, &[NodeExample], |it| nodejs(binary(it)?)),
    ]
}

pub(crate) fn source(path: &str) -> PathBuf {
    cache::repository().join(path)
}

/// Tests the package from its sources.
fn pytest(binary: &Path) -> Result<()> {
    let mut command = Command::new(python()?);
    command.env("PYTHONPATH", source("python")).env("PYTEST_PLUGINS", "milena.pytest_plugin");
    run_python_tests(command.env("MILENA_BINARY", binary))
}

/// Runs a copy of the tests outside the checkout, with an interpreter that has pytest-xdist and confluent-kafka.
pub(crate) fn run_python_tests(python: &mut Command) -> Result<()> {
    let copy = tempfile::tempdir()?;
    system::run(Command::new("cp").arg("-R").args(PYTHON_TESTS.map(|it| source(it).join("."))).arg(copy.path()))?;
    system::run(python.args(["-m", "pytest", "-n", "2", "-W", "error", "--basetemp=data"]).current_dir(&copy))
}

fn junit(binary: &Path) -> Result<()> {
    run_example(binary, &source("examples/junit"), "mvn --offline --batch-mode --quiet -DfailIfNoTests test")
}

fn go(binary: &Path) -> Result<()> {
    let dir = source("examples/go");
    check_go_format(&dir)?;
    run_example(binary, &dir, "GOPROXY=off go test -vet=all -count=1")
}

pub(crate) fn check_go_format(dir: &Path) -> Result<()> {
    let unformatted = system::output(Command::new("gofmt").arg("-d").arg(dir))?;
    ensure!(unformatted.is_empty(), "{unformatted}");
    Ok(())
}

fn nodejs(binary: &Path) -> Result<()> {
    let dir = node_project(NodeExample, &["orders.test.mjs", "eslint.config.mjs"])?;
    system::run(Command::new(dir.join("node_modules/.bin/eslint")).current_dir(&dir))?;
    run_example(binary, &dir, "node --test orders.test.mjs")
}

/// Runs a command line that finds the binary as `milena`.
fn run_example(binary: &Path, dir: &Path, line: &str) -> Result<()> {
    let bin = tempfile::tempdir()?;
    std::os::unix::fs::symlink(binary, bin.path().join("milena"))?;
    let path = format!("{}:{}", bin.path().display(), env::var("PATH").context("PATH")?);
    system::run(Command::new("env").args(line.split(' ')).env("PATH", path).current_dir(dir))
}
