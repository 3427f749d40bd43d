//! Milena in users' tests: the Python package, and `examples/` in each language.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;

use crate::compat::{lint_python, npm_install, python_importing, python_with, ruff};
use crate::system::{self, JDK};

const PYTHON_TESTS: [&str; 2] = ["python/tests", "examples/pytest"];

/// Takes Milena's binary.
pub type Check = fn(&Path) -> Result<()>;

/// By name.
pub const FRAMEWORKS: [(&str, Check); 4] = [("pytest", pytest), ("junit", junit), ("go", go), ("nodejs", nodejs)];

fn source(path: &str) -> PathBuf {
    cache::repository().join(path)
}

/// Lints the package, and tests it from its sources.
fn pytest(binary: &Path) -> Result<()> {
    python_importing("xdist", "pytest-xdist")?;
    let python = python_with("ruff").and(python_with("mypy")).and(python_with("confluent-kafka"))?;
    lint_python(&python, &source("python/milena"))?;
    PYTHON_TESTS.into_iter().try_for_each(|tests| ruff(&python, &source(tests)))?;
    let mut command = Command::new(python);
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
    [JDK, "maven"].into_iter().try_for_each(system::need)?;
    run_example(binary, &source("examples/junit"), "mvn --batch-mode --quiet -DfailIfNoTests test")
}

fn go(binary: &Path) -> Result<()> {
    system::need("golang-go")?;
    let dir = source("examples/go");
    let unformatted = system::output(Command::new("gofmt").arg("-d").arg(&dir))?;
    ensure!(unformatted.is_empty(), "{unformatted}");
    run_example(binary, &dir, "go test -vet=all -count=1")
}

fn nodejs(binary: &Path) -> Result<()> {
    let dir = npm_install(&source("examples/nodejs"), &["orders.test.mjs", "eslint.config.mjs"])?;
    system::run(Command::new(dir.join("node_modules/.bin/eslint")).current_dir(&dir))?;
    run_example(binary, &dir, "node --test orders.test.mjs")
}

/// Runs a command line that finds the binary as `milena`.
fn run_example(binary: &Path, dir: &Path, line: &str) -> Result<()> {
    let bin = tempfile::tempdir()?;
    std::os::unix::fs::symlink(binary, bin.path().join("milena"))?;
    let path = format!("{}:{}", bin.path().display(), env::var("PATH").context("PATH")?);
    system::run(Command::new("timeout").arg("900").args(line.split(' ')).env("PATH", path).current_dir(dir))
}
