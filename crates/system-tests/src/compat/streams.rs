//! Kafka Streams with exactly-once processing, killed twice.

pub(super) mod restore;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use milena_testkit::cluster::Cluster;
use milena_testkit::server::Server;

use super::apps::{class_path, compile, java};
use super::program::Program;

/// Runs the commands of `compat/apps/WordCount.java`.
pub(crate) struct WordCount {
    class_path: String,
    dir: PathBuf,
    bootstrap: String,
    /// Options of the JVM.
    properties: Vec<String>,
    /// The number of words in all parts of the input, known after the first one.
    total: usize,
}

impl WordCount {
    fn new(class_path: &str, dir: &Path, bootstrap: String, properties: Vec<String>) -> Result<Self> {
        compile("WordCount.java", class_path, dir)?;
        Ok(Self {
            class_path: format!("{class_path}:{}", dir.display()),
            dir: dir.to_owned(),
            bootstrap,
            properties,
            total: 0,
        })
    }

    /// With a Streams group and three replicas. The programs' logs are in the directory of broker 1.
    pub(crate) fn on_cluster(cluster: &Cluster, parts: usize) -> Result<Self> {
        let properties = vec!["-Dprotocol=streams".into(), "-Dreplicas=3".into(), format!("-Dparts={parts}")];
        Self::new(&class_path()?, cluster.node(1).dir(), cluster.bootstrap(), properties)
    }

    /// With a classic group and one replica. The programs' logs are in the server's directory.
    pub(crate) fn on_server(server: &Server) -> Result<Self> {
        Self::new(&class_path()?, server.dir(), server.addr().to_string(), Vec::new())
    }

    /// Lets the programs that start from now on use another cluster.
    pub(crate) fn move_to(&mut self, bootstrap: String) {
        self.bootstrap = bootstrap;
    }

    fn start(&self, name: &str, command: &str, argument: &str) -> Result<Program> {
        let mut java = java(&self.class_path);
        Program::start(
            name,
            java.args(&self.properties).args(["WordCount", command, &self.bootstrap, argument]),
            &self.dir,
        )
    }

    pub(crate) fn start_feeding(&self, part: usize) -> Result<Program> {
        self.start("feed", "feed", &part.to_string())
    }

    /// Writes one part of the input. Part 0 creates the topics.
    pub(crate) fn feed(&mut self, part: usize) -> Result<()> {
        let printed = self.start_feeding(part)?.finish()?;
        let total = printed.first().and_then(|line| line.strip_prefix("total ")?.parse().ok());
        self.total = total.with_context(|| format!("{printed:?}"))?;
        Ok(())
    }

    /// Starts an instance. It exits when all counts are committed.
    pub(crate) fn run(&self, name: &str, state_dir: &str) -> Result<Program> {
        self.start(name, "run", &self.dir.join(state_dir).display().to_string())
    }

    /// Matches an instance's report that this fraction of the counts is committed.
    pub(crate) fn committed(&self, numerator: usize, denominator: usize) -> impl Fn(&str) -> Option<()> {
        move |line| {
            let committed: usize = line.strip_prefix("committed ")?.parse().ok()?;
            (denominator * committed >= numerator * self.total).then_some(())
        }
    }

    /// Checks the counts, and returns a summary.
    pub(crate) fn check(&self) -> Result<String> {
        Ok(self.start("check", "check", "")?.finish()?.join("\n"))
    }
}

/// Runs a word count and kills the application twice. The second time, another instance is running and the server is
/// killed too.
pub(super) fn count(class_path: &str, server: &mut Server) -> Result<()> {
    let mut app = WordCount::new(class_path, server.dir(), server.addr().to_string(), Vec::new())?;
    let running = |line: &str| (line == "running").then_some(());
    app.feed(0)?;
    let mut first = app.run("first", "here")?;
    first.wait_for("a fifth is committed", app.committed(1, 5))?;
    first.kill()?;
    let (mut second, mut other) = (app.run("second", "here")?, app.run("other", "there")?);
    second.wait_for("it runs", running)?;
    other.wait_for("it runs", running)?;
    app.feed(1)?;
    second.wait_for("three fifths are committed", app.committed(3, 5))?;
    second.kill()?;
    server.kill()?;
    server.start()?;
    other.finish()?;
    println!("{}", app.check()?);
    Ok(())
}
