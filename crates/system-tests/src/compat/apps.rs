//! Real applications, run concurrently, each against its own server. `compat/README.md` describes them.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use milena_testkit::server::{Options, Server};
use milena_testkit::{cache, oracle};

use super::{Missing, Summary, with_short_intervals};
use crate::system::{self, Unavailable};

/// An application.
pub(super) struct App {
    pub(super) name: &'static str,
    /// Installs the application's runtime and returns its class path or interpreter.
    install: fn() -> Result<String>,
    run: fn(&str, &mut Server) -> Result<()>,
}

pub(super) const APPS: [App; 6] = [
    App { name: "streams", install: class_path, run: super::streams::count },
    App { name: "connect", install: connect_class_path, run: super::connect::copy_files },
    App { name: "verifiable", install: class_path, run: super::verifiable::copy },
    App { name: "aiokafka", install: super::members::python, run: super::members::change_membership },
    App { name: "registry-python", install: super::registry::install_python, run: super::registry::python },
    App { name: "registry-node", install: super::registry::install_node, run: super::registry::node },
];

/// Lets coordinators expire members and transactions sooner than by default.
const SHORT_TIMEOUTS: [(&str, &str); 2] =
    [("group.min.session.timeout.ms", "1000"), ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500")];

/// Runs the applications of these names.
pub(super) fn run(options: &Options, names: &[&str]) -> Result<Summary> {
    let (mut installed, mut missing) = (Vec::new(), Vec::new());
    for app in APPS.iter().filter(|app| names.contains(&app.name)) {
        match (app.install)() {
            Ok(runtime) => installed.push((app, runtime)),
            Err(error) if error.is::<Unavailable>() => {
                missing.push(Missing { name: app.name, reason: format!("{error:#}") })
            }
            Err(error) => return Err(error),
        }
    }
    let one = |app: &App, runtime: &str| -> Result<()> {
        let began = Instant::now();
        let options = SHORT_TIMEOUTS
            .iter()
            .fold(with_short_intervals(options.clone()), |options, (key, value)| options.set(key, value));
        let mut server = options.start()?;
        (app.run)(runtime, &mut server).with_context(|| {
            server.keep();
            format!("{}; the server's directory is {}", app.name, server.dir().display())
        })?;
        println!("{}: done ({:.1} s)", app.name, began.elapsed().as_secs_f64());
        Ok(())
    };
    let outcomes: Vec<Result<()>> = std::thread::scope(|scope| {
        let running: Vec<_> = installed.iter().map(|(app, runtime)| scope.spawn(move || one(app, runtime))).collect();
        running.into_iter().map(|one| one.join().expect("an application's thread panicked")).collect()
    });
    let failed: Vec<_> = outcomes.into_iter().filter_map(|one| Some(format!("{:#}", one.err()?))).collect();
    if failed.is_empty() { Ok(Summary { phases: installed.len(), missing }) } else { bail!("{}", failed.join("\n")) }
}

/// Kafka's jars, followed by the applications' jars.
pub(super) fn class_path() -> Result<String> {
    let (libs, apps) = (oracle::ensure_jars()?, oracle::ensure_app_jars()?);
    Ok(format!("{}/*:{}/*", libs.display(), apps.display()))
}

fn connect_class_path() -> Result<String> {
    Ok(format!("{}/*", oracle::ensure_connect_jars()?.display()))
}

/// A JVM that starts quickly, ready for the main class.
pub(super) fn java(class_path: &str) -> Command {
    let mut command = oracle::java(&oracle::libs(), 256);
    command.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", class_path]);
    command
}

/// Compiles a program of `compat/apps` into a folder.
pub(super) fn compile(program: &str, class_path: &str, dir: &Path) -> Result<()> {
    let source = cache::repository().join("compat/apps").join(program);
    system::run(Command::new("javac").args(["-J-XX:TieredStopAtLevel=1", "-cp", class_path, "-d"]).arg(dir).arg(source))
}
