//! Starts the baseline server, as one node or as a cluster.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use milena_testkit::ports;
use milena_testkit::server::process::Process;
use milena_testkit::wait::wait_for;

pub(super) struct Floor {
    /// The first node's address.
    pub(super) addr: SocketAddr,
    nodes: Vec<Process>,
}

impl Floor {
    pub(super) fn start(kbench: &Path, dir: &Path, count: usize) -> Result<Self> {
        let addrs: Vec<_> = (0..count).map(|_| format!("127.0.0.1:{}", ports::free())).collect();
        let mut nodes = Vec::new();
        for (id, addr) in (1..).zip(&addrs) {
            let mut command = Command::new(kbench);
            command.args(["floor", "--listen", addr, "--cluster", &addrs.join(",")]);
            nodes.push(Process::spawn(command.arg("--dir").arg(dir.join(id.to_string())))?);
            wait_for("the baseline server", || Ok(TcpStream::connect(addr)?))?;
        }
        Ok(Self { addr: addrs[0].parse()?, nodes })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }
}
