//! Runs Apache Kafka or Milena on free loopback ports in its own directory. The server can be stopped, killed and
//! restarted on the same directory. Its output goes to a file that is kept when a test fails.

mod limp;
mod options;
pub mod process;

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::json;

use crate::{client::RawClient, oracle};
pub use limp::Limp;
pub use options::Options;
use process::Process;

/// The cluster id that every server under test is formatted with.
pub const CLUSTER_ID: &str = "milenatestclusterAAAAg";
/// The time that a server has to start or to exit. It is generous, because a cluster's nodes share a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Which server is under test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// Apache Kafka, with the directory of its jars.
    Kafka(PathBuf),
    /// Milena, with the path of its binary.
    Milena(PathBuf),
}

impl Kind {
    /// `kafka` or `milena`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kafka(_) => "kafka",
            Self::Milena(_) => "milena",
        }
    }
}

/// A running or stopped server; dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    addr: SocketAddr,
    /// Declared before `temp`, so that the process ends before its directory is removed.
    process: Option<Process>,
    dir: PathBuf,
    temp: Option<tempfile::TempDir>,
    options: Options,
}

impl Server {
    /// A handle to an externally managed server. The caller starts and stops it and owns its directory.
    #[must_use]
    pub fn external(addr: SocketAddr, dir: &Path) -> Self {
        let options = Options::new(Kind::Milena(PathBuf::new()));
        Self { addr, dir: dir.to_owned(), temp: None, options, process: None }
    }

    /// Where clients connect.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The address of a listener.
    ///
    /// # Errors
    /// When the configuration file has no such listener.
    pub fn listener(&self, name: &str) -> Result<SocketAddr> {
        let config = std::fs::read_to_string(self.config())?;
        let listeners = config.lines().rev().find_map(|line| line.strip_prefix("listeners=")).unwrap_or_default();
        let addr = listeners.split(',').find_map(|listener| listener.strip_prefix(name)?.strip_prefix("://"));
        Ok(addr.with_context(|| format!("no listener {name} in {listeners}"))?.parse()?)
    }

    /// The folder with the configuration, the log directory `data` and the captured output.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The first log directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// All log directories.
    #[must_use]
    pub fn log_dirs(&self) -> Vec<PathBuf> {
        let others = (2..=self.options.log_dirs).map(|number| self.dir.join(format!("data-{number}")));
        std::iter::once(self.data_dir()).chain(others).collect()
    }

    /// Chooses the implementation for the next start. The directories and the configuration file stay the same.
    pub fn set_kind(&mut self, kind: Kind) {
        assert!(self.process.is_none(), "the server on {} is still running", self.addr);
        self.options.kind = kind;
    }

    /// Changes a setting for the next start.
    ///
    /// # Errors
    /// When the configuration file cannot be written.
    pub fn set(&mut self, key: &str, value: &str) -> Result<()> {
        Ok(writeln!(File::options().append(true).open(self.config())?, "{key}={value}")?)
    }

    /// Removes the log directories. The next start formats new ones, with these further arguments.
    ///
    /// # Errors
    /// When a directory cannot be removed.
    pub fn replace_disks(&mut self, format_args: &[&str]) -> Result<()> {
        assert!(self.process.is_none(), "the server on {} is still running", self.addr);
        self.options.format_args = format_args.iter().map(|arg| (*arg).to_owned()).collect();
        Ok(self.log_dirs().iter().try_for_each(std::fs::remove_dir_all)?)
    }

    /// The id of the first log directory, which holds the metadata log.
    ///
    /// # Errors
    /// When it is not formatted.
    pub fn directory_id(&self) -> Result<String> {
        let properties = std::fs::read_to_string(self.data_dir().join("meta.properties"))?;
        let id = properties.lines().find_map(|line| line.strip_prefix("directory.id="));
        Ok(id.context("meta.properties has no directory.id")?.to_owned())
    }

    /// Which server this is.
    #[must_use]
    pub fn kind(&self) -> &Kind {
        &self.options.kind
    }

    /// The process id while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    /// Whether the server was started and is not paused.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.is_paused())
    }

    /// A new connection.
    ///
    /// # Errors
    /// When the server does not listen.
    pub fn client(&self) -> Result<RawClient> {
        RawClient::connect(self.addr)
    }

    /// Restarts a stopped or killed server on the same directory and port, and waits until it responds.
    ///
    /// # Errors
    /// As [`Options::start`].
    pub fn start(&mut self) -> Result<()> {
        self.launch()?;
        self.wait_until_ready()
    }

    /// Formats the directories if they are new, and starts the process without waiting for it.
    ///
    /// # Errors
    /// When formatting fails or the program cannot be run.
    pub fn launch(&mut self) -> Result<()> {
        if !self.data_dir().join("meta.properties").exists() && !self.options.uses_zookeeper() {
            let Options { cluster_id, format_args, .. } = &self.options;
            match &self.options.kind {
                Kind::Kafka(libs) => oracle::format_storage(libs, &self.config(), cluster_id, format_args)?,
                Kind::Milena(binary) => format_storage(binary, &self.config(), cluster_id, format_args)?,
            }
        }
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = self.command();
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::spawn(&mut command)?);
        Ok(())
    }

    /// Waits until a launched server responds. A broker responds once the controller has unfenced it.
    ///
    /// # Errors
    /// As [`Options::start`].
    pub fn wait_until_ready(&mut self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.exit_status()? {
                bail!("{} ended with {status}:\n{}", self.kind().name(), self.log_tail(30));
            }
            if self.is_ready() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.process = None;
        bail!("{} did not respond within {TIMEOUT:?}:\n{}", self.kind().name(), self.log_tail(30))
    }

    /// The exit status if the process has ended by itself. It is returned once, and the server then counts as stopped.
    ///
    /// # Errors
    /// When the server was not started.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.process.as_mut().context("the server is not running")?.try_wait()?;
        self.process.take_if(|_| status.is_some());
        Ok(status)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// When it is not running or does not exit within two minutes. It is killed then.
    pub fn wait_for_exit(&mut self) -> Result<ExitStatus> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.exit_status()? {
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        self.process = None;
        bail!("{} did not end within {TIMEOUT:?}:\n{}", self.kind().name(), self.log_tail(20))
    }

    /// Sends SIGSTOP. The server's connections stay open and silent.
    ///
    /// # Errors
    /// When it is not running.
    pub fn pause(&mut self) -> Result<()> {
        self.process.as_mut().context("the server is not running")?.pause()
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// When it is not running.
    pub fn resume(&mut self) -> Result<()> {
        self.process.as_mut().context("the server is not running")?.resume()
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// When it is not running or does not exit within two minutes, and when Milena has panicked or exits with an error.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.shut_down(Signal::TERM)
    }

    /// Sends SIGINT and waits for the process to exit.
    ///
    /// # Errors
    /// As [`Self::stop`].
    pub fn interrupt(&mut self) -> Result<ExitStatus> {
        self.shut_down(Signal::INT)
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// When it is not running.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        self.end(Signal::KILL)
    }

    /// The last lines that the server printed.
    #[must_use]
    pub fn log_tail(&self, lines: usize) -> String {
        let log = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let all: Vec<_> = log.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// Everything that the server printed since its directory was created.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Keeps the temporary directory for inspection after the server is dropped.
    pub fn keep(&mut self) {
        if let Some(temp) = self.temp.take() {
            let _ = temp.keep();
        }
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join("server.log")
    }

    /// The configuration file.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    fn write_config(&self) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let broker = self.addr;
        let controller = self.options.free_addr();
        let log_dirs: Vec<_> = self.log_dirs().iter().map(|dir| dir.display().to_string()).collect();
        let mut settings = vec![
            ("num.partitions".to_owned(), "1".to_owned()),
            ("process.roles".to_owned(), "broker,controller".to_owned()),
            ("node.id".to_owned(), "1".to_owned()),
            ("controller.quorum.voters".to_owned(), format!("1@{controller}")),
            ("listeners".to_owned(), format!("PLAINTEXT://{broker},CONTROLLER://{controller}")),
            ("advertised.listeners".to_owned(), format!("PLAINTEXT://{broker}")),
            ("controller.listener.names".to_owned(), "CONTROLLER".to_owned()),
            ("log.dirs".to_owned(), log_dirs.join(",")),
            ("offsets.topic.replication.factor".to_owned(), "1".to_owned()),
            ("transaction.state.log.replication.factor".to_owned(), "1".to_owned()),
            ("transaction.state.log.min.isr".to_owned(), "1".to_owned()),
            ("share.coordinator.state.topic.replication.factor".to_owned(), "1".to_owned()),
            ("share.coordinator.state.topic.min.isr".to_owned(), "1".to_owned()),
            ("group.initial.rebalance.delay.ms".to_owned(), "0".to_owned()),
        ];
        if self.options.uses_zookeeper() {
            settings.retain(|(key, _)| key != "process.roles" && key != "listeners" && !key.starts_with("controller."));
            settings.push(("broker.id".to_owned(), "1".to_owned()));
            settings.push(("listeners".to_owned(), format!("PLAINTEXT://{broker}")));
        }
        if self.options.quick {
            // Short intervals let retention and compaction run within a test's timeout. Benchmarks use the defaults.
            settings.push(("log.cleaner.backoff.ms".to_owned(), "500".to_owned()));
            settings.push(("log.retention.check.interval.ms".to_owned(), "1000".to_owned()));
            settings.push(("log.initial.task.delay.ms".to_owned(), "500".to_owned()));
        }
        for (key, value) in &self.options.overrides {
            settings.retain(|(k, _)| k != key);
            settings.push((key.clone(), value.clone()));
        }
        for (_, value) in settings.iter_mut().filter(|(key, _)| key == "listeners" || key == "advertised.listeners") {
            value.push_str(&self.options.listeners);
        }
        let text: String = settings.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
        std::fs::write(self.config(), text)?;
        Ok(())
    }

    fn command(&self) -> Command {
        let program = match &self.options.kind {
            Kind::Milena(binary) => {
                let mut command = Command::new(binary);
                command.arg("start").arg("--config").arg(self.config());
                command
            }
            Kind::Kafka(libs) if self.options.quick => {
                let mut command = oracle::java(libs, self.options.heap_mib);
                command.arg("kafka.Kafka").arg(self.config());
                command
            }
            Kind::Kafka(libs) => {
                let mut command = Command::new("java");
                command.arg(format!("-Xmx{0}m", self.options.heap_mib)).args(&self.options.java_args);
                command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
                command.arg("-cp").arg(format!("{}/*", libs.display())).arg("kafka.Kafka").arg(self.config());
                command
            }
        };

        let mut command = match &self.options.under[..] {
            [] => program,
            [runner, args @ ..] => {
                let mut command = Command::new(runner);
                command.args(args).arg(program.get_program()).args(program.get_args());
                command
            }
        };
        if let Some(levels) = &self.options.log_levels {
            command.env("MILENA_LOG", levels);
        }
        command
    }

    fn is_ready(&self) -> bool {
        let Ok(mut client) = self.client() else { return false };
        client.timeout = Duration::from_secs(5);
        client.call("ApiVersions", 0, &json!({})).is_ok()
    }

    fn shut_down(&mut self, signal: Signal) -> Result<ExitStatus> {
        let status = self.end(signal)?;

        // A JVM reports the signal in its exit status, also after a clean shutdown.
        if matches!(self.kind(), Kind::Milena(_)) {
            ensure!(status.success(), "milena ended with {status} after {signal:?}:\n{}", self.log_tail(20));
            // A task's panic need not end the process.
            if let Some((_, panic)) = self.log().split_once("panicked at") {
                bail!("milena has panicked at{panic:.1000}");
            }
        }
        Ok(status)
    }

    fn end(&mut self, signal: Signal) -> Result<ExitStatus> {
        self.process.as_mut().context("the server is not running")?.signal(signal)?;
        self.wait_for_exit().with_context(|| format!("after {signal:?}"))
    }
}

/// Formats the directories named in a `server.properties` file with Milena's own command.
fn format_storage(binary: &Path, config: &Path, cluster_id: &str, args: &[String]) -> Result<()> {
    let mut command = Command::new(binary);
    command.args(["storage", "format", "-t", cluster_id, "-c"]).arg(config);
    command.args(args);
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        bail!("storage format failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::wait_until;

    /// Stops a shell that stands in for Milena, and runs `handler` at the signal.
    fn stop(handler: &str) -> Result<ExitStatus> {
        let script = format!("trap '{handler}' TERM; echo ready; while :; do sleep 0.05; done");
        let options = Options::new(Kind::Milena("true".into())).under(&["sh", "-c", &script]);
        let addr = options.free_addr();
        let mut server = options.create(addr).unwrap();
        server.launch().unwrap();
        wait_until("the handler", || server.log().contains("ready"));
        server.stop()
    }

    #[test]
    fn a_stop_fails_after_a_bad_exit_or_a_panic() {
        stop("exit 0").unwrap();
        assert!(stop("exit 3").unwrap_err().to_string().contains("exit status: 3"));
        assert!(stop("echo thread panicked at a.rs; exit 0").unwrap_err().to_string().contains("a.rs"));
    }
}
