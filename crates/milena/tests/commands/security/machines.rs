//! Nodes of `--secure` with a directory each.

use std::path::{Path, PathBuf};

use super::*;
use crate::nodes::port_range;

/// The directories and ports of up to three nodes.
pub(super) struct Machines {
    pub(super) files: Files,
    pub(super) first_port: u16,
}

impl Machines {
    pub(super) fn new() -> Self {
        Self { files: Files::new(), first_port: port_range(9) }
    }

    /// `step` is 0 for clients, 1 for the controller and 2 for brokers.
    pub(super) fn address(&self, id: u16, step: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 3 * (id - 1) + step)
    }

    pub(super) fn dir(&self, id: u16) -> PathBuf {
        self.files.0.path().join(id.to_string())
    }

    pub(super) fn spawn(&self, id: u16, arguments: &str, secret: &str) -> Process {
        let line = format!("--node-id {id} --data-dir {id} --listen {} {arguments}", self.address(id, 0));
        Process::spawn_with(self.files.0.path(), &line, &[("MILENA_JOIN_SECRET", secret)])
    }

    pub(super) fn join(&self, id: u16, arguments: &str, secret: &str) -> Process {
        self.spawn(id, &format!("--secure --join {} {arguments}", self.address(1, 1)), secret)
    }

    /// The join secret of node 1.
    pub(super) fn secret(&self) -> String {
        fs::read_to_string(self.dir(1).join("ca.key")).unwrap()
    }

    /// Connects to node 1 with the files of node 2.
    pub(super) fn wait_until_healthy(&self, brokers: u16, voters: u16) {
        let line = format!("cluster health --wait 60 --brokers {brokers} --voters {voters} {}", admin(&self.dir(2)));
        run(&at(&self.address(1, 0)), &line);
    }
}

pub(super) fn admin(dir: &Path) -> String {
    format!("--command-config {}/admin.properties", dir.display())
}

/// The forms in which a join secret could be printed: the lines of its PEM, and its scalar in hex.
pub(super) fn forms_of(secret: &str) -> Vec<String> {
    const SCALAR: std::ops::Range<usize> = 35..83;
    let der = rcgen::KeyPair::from_pem(secret).unwrap().serialize_der();
    let hex = der[SCALAR].iter().map(|byte| format!("{byte:02x}")).collect();
    [hex].into_iter().chain(secret.lines().filter(|line| line.len() == 64).map(str::to_owned)).collect()
}
