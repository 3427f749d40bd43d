//! A system test, and what it needs.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use milena_testkit::server::Options;
use milena_testkit::tool::Tool;

use crate::cargo::target_dir;
use crate::packages::Arch;

/// The command that runs a test. Each test is in one part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// `cargo xtask test`. Plain `cargo test` also runs the tests that need no tool.
    #[value(skip)]
    Default,
    /// Faults and accidents in clusters of Milena and Kafka
    Clusters,
    /// Kafka's files, tools and clients, and the upgrade from the previous release
    Compatibility,
    /// The optimized builds, their instruction counts, and each way to install and deploy them
    Packages,
    /// `cargo xtask record --check`: Kafka against its own recordings.
    #[value(skip)]
    Recordings,
}

impl Part {
    /// The parts that `--full` adds.
    pub const FULL: [Self; 3] = [Self::Clusters, Self::Compatibility, Self::Packages];

    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Default => "cargo xtask test",
            Self::Clusters => "cargo xtask test --full clusters",
            Self::Compatibility => "cargo xtask test --full compatibility",
            Self::Packages => "cargo xtask test --full packages",
            Self::Recordings => "cargo xtask record --check",
        }
    }
}

/// A build of Milena besides the one under test. `cargo xtask test` completes it before any test starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Build {
    /// That of the README's first command.
    Release,
    /// The packages of `cargo xtask dist`.
    Packages(Arch),
    /// The debug build of a released commit.
    Commit(&'static str),
}

impl Build {
    /// Names a binary that takes the place of any [`Self::Commit`].
    pub const PREVIOUS_BINARY: &str = "MILENA_PREVIOUS_BINARY";

    /// The profile of the packages. A quicker one is enough to test a change of the packaging.
    pub fn packages_profile() -> String {
        std::env::var("MILENA_DIST_PROFILE").unwrap_or_else(|_| "dist".to_owned())
    }

    /// Where a commit is unpacked and built.
    pub fn checkout(commit: &str) -> PathBuf {
        target_dir().join("previous").join(commit)
    }

    pub(crate) fn binary(self) -> PathBuf {
        match self {
            Self::Release => target_dir().join("release/milena"),
            Self::Packages(arch) => arch.binary(&Self::packages_profile()),
            Self::Commit(commit) => match std::env::var_os(Self::PREVIOUS_BINARY) {
                Some(binary) => milena_testkit::cache::repository().join(binary),
                None => Self::checkout(commit).join("target/debug/milena"),
            },
        }
    }
}

type Body = dyn FnOnce(&Options) -> Result<()> + Send;

/// A test with its own servers.
pub struct Test {
    /// `subject/name`.
    pub name: String,
    /// The command that runs it.
    pub part: Part,
    /// It fails without them.
    pub tools: Vec<Tool>,
    /// The further builds that it runs.
    pub builds: Vec<Build>,
    body: Box<Body>,
}

impl Test {
    /// `body` gets the options that start the binary under test.
    pub(crate) fn new(
        name: impl Into<String>,
        part: Part,
        tools: &[Tool],
        body: impl FnOnce(&Options) -> Result<()> + Send + 'static,
    ) -> Self {
        Self { name: name.into(), part, tools: tools.to_vec(), builds: Vec::new(), body: Box::new(body) }
    }

    /// A test that finds its cases as it runs, and returns their number. It fails if it has found none.
    pub(crate) fn counting(name: &str, part: Part, tools: &[Tool], body: fn(&Options) -> Result<usize>) -> Self {
        Self::new(name, part, tools, move |milena| {
            ensure!(body(milena)? > 0, "nothing was checked");
            Ok(())
        })
    }

    pub(crate) fn on(mut self, build: Build) -> Self {
        if let Build::Packages(arch) = build {
            self.tools.extend(arch.tools());
        }
        self.builds.push(build);
        self
    }

    /// Why plain `cargo test` leaves it out, if it does.
    pub(crate) fn reason_to_ignore(&self) -> Option<String> {
        if !self.tools.is_empty() {
            return Some(format!("needs {}", Vec::from_iter(self.tools.iter().map(Tool::to_string)).join(", ")));
        }
        (self.part != Part::Default).then(|| format!("long; `{}` runs it", self.part.command()))
    }

    pub(crate) fn run(self, milena: &Options) -> Result<()> {
        for tool in self.tools {
            tool.require()?;
        }
        for binary in self.builds.into_iter().map(Build::binary) {
            ensure!(binary.exists(), "{} is missing; run `cargo xtask test --only {}`", binary.display(), self.name);
        }
        (self.body)(milena)
    }
}

#[cfg(test)]
mod tests {
    use milena_testkit::server::Kind;

    use super::*;

    fn run(test: Test) -> Result<()> {
        test.run(&Options::new(Kind::Milena(PathBuf::new())))
    }

    #[test]
    fn a_missing_tool_is_named_and_fails_the_test() {
        let test = Test::new("a/b", Part::Default, &[Tool::RustTarget("no-such-target")], |_| Ok(()));
        assert_eq!(test.reason_to_ignore().unwrap(), "needs no-such-target");
        assert!(run(test).unwrap_err().to_string().contains("cargo xtask setup"));
    }

    #[test]
    fn a_test_without_cases_fails() {
        assert!(run(Test::counting("a/b", Part::Default, &[], |_| Ok(1))).is_ok());
        assert!(run(Test::counting("a/b", Part::Default, &[], |_| Ok(0))).is_err());
    }
}
