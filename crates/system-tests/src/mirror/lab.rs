//! The directory of one check, and the servers that run in it.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, anyhow};
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::wait_for;
use milena_testkit::{oracle, ports};

use super::site::Site;
use crate::storage::binary;

/// A test with its own servers.
pub(super) type Check = fn(&Lab) -> Result<()>;

const TRANSCRIPT: &str = "commands.log";
const SETTINGS: [(&str, &str); 5] = [
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("log.cleaner.dedupe.buffer.size", "4194304"),
];

pub(super) struct Lab {
    binary: PathBuf,
    pub(super) dir: PathBuf,
}

impl Lab {
    /// The directory of a check that fails is kept.
    pub(super) fn run(options: &Options, check: Check) -> Result<()> {
        let dir = tempfile::Builder::new().prefix("milena-mirror-").tempdir()?;
        let lab = Self { binary: binary(options)?.to_owned(), dir: dir.path().to_owned() };
        check(&lab).with_context(|| format!("in {}", dir.keep().display()))
    }

    /// A Milena node. The name gives its directory and its cluster id.
    pub(super) fn milena(&self, name: &str) -> Options {
        self.node(Kind::Milena(self.binary.clone()), name)
    }

    /// As [`Self::milena`], for the current Kafka.
    pub(super) fn kafka(&self, name: &str) -> Result<Options> {
        Ok(self.node(Kind::Kafka(oracle::jars()?), name))
    }

    /// Starts the ZooKeeper of these jars. Returns it, and the options of a broker that uses it.
    pub(super) fn zookeeper(&self, libs: &Path) -> Result<(Process, Options)> {
        let port = ports::free();
        let config = "dataDir=zookeeper\nforceSync=no\nadmin.enableServer=false\nclientPortAddress=127.0.0.1";
        let config = self.write("zookeeper.properties", &format!("{config}\nclientPort={port}\n"))?;
        let log = File::create(self.dir.join("zookeeper.log"))?;
        let mut java = oracle::java(libs, 128);
        java.args(["org.apache.zookeeper.server.ZooKeeperServerMain", &config]).current_dir(&self.dir);
        let process = Process::spawn(java.stdout(log.try_clone()?).stderr(log))?;
        let address = format!("127.0.0.1:{port}");
        wait_for("ZooKeeper", || Ok(TcpStream::connect(&address)?))?;
        let broker = self.node(Kind::Kafka(libs.to_owned()), "source");
        Ok((process, broker.set("zookeeper.connect", &address).set("zookeeper.session.timeout.ms", "60000")))
    }

    fn node(&self, kind: Kind, name: &str) -> Options {
        let options = Options::new(kind).dir(&self.dir.join(name)).cluster_id(&format!("{name:A<22}"));
        SETTINGS.into_iter().fold(options, |options, (key, value)| options.set(key, value))
    }

    /// Starts a single node.
    pub(super) fn start(&self, options: Options) -> Result<(Server, Site<'_>)> {
        let server = options.start()?;
        let site = Site { lab: self, addr: server.addr() };
        site.await_broker()?;
        Ok((server, site))
    }

    /// Runs Milena without the user's profiles and Kerberos settings. The root cause of a failure is its output.
    pub(super) fn execute(&self, line: &str) -> Result<String> {
        let mut command = Command::new(&self.binary);
        command.args(line.split_whitespace()).current_dir(&self.dir).env_remove("MILENA_PROFILE");
        command.env("XDG_CONFIG_HOME", &self.dir).env("KRB5_CONFIG", self.dir.join("krb5.conf"));
        let Output { status, stdout, stderr } = command.output()?;
        let printed = String::from_utf8(stdout)?;
        let all = printed.clone() + &String::from_utf8(stderr)?;
        writeln!(File::options().create(true).append(true).open(self.dir.join(TRANSCRIPT))?, "$ milena {line}\n{all}")?;
        if status.success() { Ok(printed) } else { Err(anyhow!(all).context(format!("`milena {line}`, {status}"))) }
    }

    /// All commands so far, with their output.
    pub(super) fn transcript(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join(TRANSCRIPT))?)
    }

    /// Replaces a file atomically, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.dir.join(name);
        let partial = path.with_extension("partial");
        fs::write(&partial, text)?;
        fs::rename(partial, &path)?;
        Ok(path.display().to_string())
    }
}
