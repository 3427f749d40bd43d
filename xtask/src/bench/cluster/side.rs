//! One of the compared clusters.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use milena_system_tests::loop_disk::LoopDisk;
use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;
use serde_json::json;

use crate::bench::floor::Floor;
use crate::bench::{Args, as_compared, milena};
use crate::setup;

/// The size of each disk of `--disk`. Its image is sparse.
const DISK_BYTES: u64 = 16 << 30;

pub(super) trait Side {
    /// The name in `--servers`.
    fn name(&self) -> &'static str;
    fn addr(&self) -> SocketAddr;
    fn pids(&self) -> Vec<u32>;

    fn data_dirs(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// The last lines that the brokers logged.
    fn log_tails(&self) -> String {
        String::new()
    }

    fn delete_topic(&self, name: &str) -> Result<()> {
        let body = json!({"topics": [{"name": name}], "timeoutMs": 15000});
        let response = RawClient::connect(self.addr())?.call("DeleteTopics", 6, &body)?;
        ensure!(response["responses"][0]["errorCode"] == 0, "deleting {name}: {response}");
        Ok(())
    }
}

impl Side for Cluster {
    fn name(&self) -> &'static str {
        self.node(1).kind().name()
    }

    fn addr(&self) -> SocketAddr {
        self.node(1).addr()
    }

    fn pids(&self) -> Vec<u32> {
        self.running_brokers().filter_map(|broker| broker.pid()).collect()
    }

    fn data_dirs(&self) -> Vec<PathBuf> {
        self.running_brokers().map(|broker| broker.data_dir().to_owned()).collect()
    }

    fn log_tails(&self) -> String {
        self.running_brokers().map(|broker| broker.log_tail(5)).collect::<Vec<_>>().join("\n")
    }
}

/// A cluster with the disks of `--disk`, if any.
pub(super) struct OnDisks {
    cluster: Cluster,
    journal_threads: Vec<u32>,
    _disks: Vec<LoopDisk>,
}

impl OnDisks {
    /// As [`start_with`].
    pub(super) fn start(args: &Args, name: &str, dir: &Path, edit: impl Fn(Options) -> Options) -> Result<Self> {
        let mount =
            |model| (1..=3).map(move |id| LoopDisk::mount(&dir.join(format!("{id}/data")), "ext4", model, DISK_BYTES));
        let disks: Vec<_> = args.disk.into_iter().flat_map(mount).collect::<Result<_>>()?;
        let journal_threads = disks.iter().map(LoopDisk::journal_thread).collect::<Result<_>>()?;
        Ok(Self { cluster: start_with(args, name, dir, edit)?, journal_threads, _disks: disks })
    }
}

impl Side for OnDisks {
    fn name(&self) -> &'static str {
        self.cluster.name()
    }

    fn addr(&self) -> SocketAddr {
        self.cluster.addr()
    }

    fn pids(&self) -> Vec<u32> {
        [self.cluster.pids(), self.journal_threads.clone()].concat()
    }

    fn data_dirs(&self) -> Vec<PathBuf> {
        self.cluster.data_dirs()
    }

    fn log_tails(&self) -> String {
        self.cluster.log_tails()
    }
}

impl Side for Floor {
    fn name(&self) -> &'static str {
        "floor"
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn pids(&self) -> Vec<u32> {
        Floor::pids(self)
    }
}

/// Starts three combined nodes of Milena or of Apache Kafka.
pub(super) fn start(args: &Args, name: &str, dir: &Path) -> Result<Cluster> {
    start_with(args, name, dir, |node| node)
}

/// The same, with changes to each node's options.
pub(super) fn start_with(args: &Args, name: &str, dir: &Path, edit: impl Fn(Options) -> Options) -> Result<Cluster> {
    let kind = match name {
        "kafka" => Kind::Kafka(setup::fetch(Tool::Kafka)?),
        "milena" => milena(args)?,
        other => bail!("no cluster named {other}: floor, milena and kafka exist"),
    };
    let node = as_compared(args, kind, &[]);
    let nodes = (1..=3).map(|id| edit(node.clone()).dir(&dir.join(id.to_string()))).collect();
    Cluster::with_quorum(Quorum::Static, Vec::new(), nodes)
}
