//! Real applications, each against its own server. `compat/README.md` describes them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::server::{Options, Server};
use milena_testkit::tool::Tool;
use milena_testkit::{cache, oracle};

use super::{connect, members, registry, streams, verifiable, with_short_intervals};
use crate::Part::{self, Compatibility, Default};
use crate::languages::python;
use crate::system;

/// An application.
pub(super) struct App {
    pub(super) name: &'static str,
    pub(super) part: Part,
    pub(super) tools: &'static [Tool],
    steps: fn(&mut Server) -> Result<()>,
}

const fn app(name: &'static str, part: Part, tools: &'static [Tool], steps: fn(&mut Server) -> Result<()>) -> App {
    App { name, part, tools, steps }
}

pub(super) const APPS: &[App] = &[
    app("streams", Compatibility, &[Tool::Kafka, Tool::Streams], |it| streams::count(&class_path()?, it)),
    app("connect", Compatibility, &[Tool::Kafka, Tool::Connect], |it| connect::copy_files(&connect_class_path()?, it)),
    app("verifiable", Compatibility, &[Tool::Kafka, Tool::Streams], |it| verifiable::copy(&class_path()?, it)),
    app("aiokafka", Default, &[Tool::PythonPackages], |it| members::change_membership(&python()?, it)),
    app("registry-python", Default, &[Tool::PythonPackages], registry::python),
    app("registry-node", Compatibility, &[Tool::NodeRegistry], registry::node),
];

/// Lets coordinators expire members and transactions sooner than by default.
const SHORT_TIMEOUTS: [(&str, &str); 2] =
    [("group.min.session.timeout.ms", "1000"), ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500")];

impl App {
    pub(super) fn run(&self, options: &Options) -> Result<()> {
        let options = with_short_intervals(options.clone());
        let mut server =
            SHORT_TIMEOUTS.iter().fold(options, |options, (key, value)| options.set(key, value)).start()?;
        (self.steps)(&mut server).with_context(|| {
            server.keep();
            format!("{}; the server's directory is {}", self.name, server.dir().display())
        })?;
        println!("{}: done", self.name);
        Ok(())
    }
}

/// Kafka's jars, followed by the applications' jars.
pub(super) fn class_path() -> Result<String> {
    let (libs, apps) = (oracle::jars()?, Tool::Streams.find()?);
    Ok(format!("{}/*:{}/*", libs.display(), apps.display()))
}

fn connect_class_path() -> Result<String> {
    Ok(format!("{}/*", Tool::Connect.find()?.display()))
}

/// A JVM that starts quickly, ready for the main class.
pub(super) fn java(class_path: &str) -> Command {
    let mut command = oracle::java(&Tool::Kafka.dir(), 256);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", class_path]);
    command
}

/// Compiles a program of `compat/apps` into a folder.
pub(super) fn compile(program: &str, class_path: &str, dir: &Path) -> Result<()> {
    let source = cache::repository().join("compat/apps").join(program);
    system::run(Command::new("javac").args(["-J-XX:TieredStopAtLevel=1", "-cp", class_path, "-d"]).arg(dir).arg(source))
}
