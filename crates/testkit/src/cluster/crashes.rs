//! Crashes a whole cluster, and starts it again.

use std::fs;

use anyhow::Result;

use super::{CONTROLLER_ID, Cluster};

impl Cluster {
    /// Kills the running nodes. All are paused first, so that none reacts to the end of another.
    ///
    /// # Errors
    /// When a process does not end.
    pub fn kill_all(&mut self) -> Result<()> {
        let mut running: Vec<_> = self.nodes_mut().filter(|node| node.pid().is_some()).collect();
        running.iter_mut().try_for_each(|node| node.pause())?;
        running.iter_mut().try_for_each(|node| node.kill().map(drop))
    }

    /// Kills the running nodes, and makes their next start look like the first after a reboot. No record is removed.
    ///
    /// # Errors
    /// When a process does not end, or a file cannot be written.
    pub fn lose_power(&mut self) -> Result<()> {
        self.kill_all()?;
        let paths = self.brokers().map(|broker| broker.data_dir().join("replica-evidence-checkpoint"));
        for path in paths.filter(|path| path.exists()) {
            // The last word of these lines identifies the page cache that has received a directory's writes.
            let edit = |line: &str| line.to_owned() + if line.starts_with("cache ") { "-earlier\n" } else { "\n" };
            fs::write(&path, fs::read_to_string(&path)?.lines().map(edit).collect::<String>())?;
        }
        Ok(())
    }

    /// Starts these brokers and the controller-only nodes of a stopped cluster, and waits until the other brokers are fenced.
    ///
    /// # Errors
    /// When a node does not start.
    pub fn start_brokers(&mut self, brokers: &[i32]) -> Result<()> {
        let mut ids = self.node_ids();
        ids.retain(|id| *id >= CONTROLLER_ID || brokers.contains(id));
        ids.iter().try_for_each(|id| self.node_mut(*id).launch())?;
        ids.iter().try_for_each(|id| self.node_mut(*id).wait_until_ready())?;
        self.wait_for_brokers()
    }
}
