//! Builds and lints the client programs. `compat/README.md` describes them.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};
use milena_testkit::{cache, oracle, system};

use super::site::Site;
use crate::compat::program::Program;
use crate::compat::{lint_python, python_with};
use crate::tools::java::class_path;

const JAVA_PROGRAMS: [&str; 2] = ["Billing", "Reader"];

fn source(path: &str) -> PathBuf {
    cache::repository().join("compat").join(path)
}

/// The Go program is linted when it is built, because only `--full` needs Go.
pub(super) fn lint() -> Result<usize> {
    let python = python_with("ruff").and(python_with("mypy")).and(python_with("confluent-kafka"))?;
    lint_python(&python, &source("mirror/reader.py"))?;
    let classes = tempfile::tempdir()?;
    let mut javac = Command::new("javac");
    javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-d"]).arg(classes.path());
    javac.arg("-cp").arg(oracle::ensure_jars()?.join(format!("kafka-clients-{}.jar", oracle::VERSION)));
    system::run(javac.args(JAVA_PROGRAMS.map(|name| source(&format!("mirror/{name}.java")))))?;
    Ok(1 + JAVA_PROGRAMS.len())
}

pub(super) fn java(class: &str) -> Result<Command> {
    let libs = oracle::ensure_jars()?;
    let mut java = oracle::java(&libs, 128);
    java.args(["-Dsun.net.inetaddr.ttl=1", "-cp", &class_path(&libs, "mirror", &JAVA_PROGRAMS)?, class]);
    Ok(java)
}

/// A client library.
#[derive(Debug, Clone, Copy)]
pub(super) enum Library {
    Java,
    Librdkafka,
    FranzGo,
}

impl Library {
    pub(super) fn reader(self) -> Result<Command> {
        match self {
            Self::Java => java("Reader"),
            Self::Librdkafka => {
                let mut python = Command::new(python_with("confluent-kafka")?);
                python.arg(source("mirror/reader.py"));
                Ok(python)
            }
            Self::FranzGo => build_go().map(Command::new),
        }
    }

    /// Runs a member of a group, which must read exactly these records next.
    pub(super) fn expect(self, site: Site<'_>, group: &str, protocol: &str, expected: &[(i64, &str)]) -> Result<()> {
        let mut reader = self.reader()?;
        reader.args([&site.addr.to_string(), "orders", group, protocol, &expected.len().to_string()]);
        let mut reader = Program::start(group, &mut reader, &site.lab.dir)?;
        expect_lines(&mut reader, group, expected)?;
        reader.finish().map(drop)
    }
}

/// Compares the next lines of a reader with these offsets and values.
pub(super) fn expect_lines(reader: &mut Program, name: &str, expected: &[(i64, &str)]) -> Result<()> {
    for (offset, value) in expected {
        let expected = format!("{offset} {value}");
        let line = reader.wait_for(&expected, |line| Some(line.to_owned()))?;
        ensure!(line == expected, "{name} has read `{line}` instead of `{expected}`");
    }
    Ok(())
}

fn build_go() -> Result<PathBuf> {
    // A second build must not replace the file while a concurrent job starts it.
    static IS_BUILT: Mutex<bool> = Mutex::new(false);
    let mut is_built = IS_BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    let program = cache::dir().join("go/reader");
    if !*is_built {
        system::need("golang-go")?;
        system::run(Command::new("go").arg("vet").current_dir(source("go/reader")))?;
        system::run(Command::new("go").args(["build", "-o"]).arg(&program).current_dir(source("go/reader")))?;
        *is_built = true;
    }
    Ok(program)
}
