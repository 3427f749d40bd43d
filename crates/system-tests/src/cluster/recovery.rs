//! Accidents in which a recovery could do harm. Each has a cluster of its own, on which Milena must end with every record that
//! the accident has left on some disk. With `--full` it also happens to Kafka, and Milena must have every record that Kafka serves.

mod backup;
mod damage;
mod elections;
mod full_volumes;
mod records;
mod rollbacks;
mod site;
mod small_files;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};

use crate::Level::{self, Full, Quick};
use records::Records;
use site::Roles::{self, Combined, Separate};
use site::Site;

/// An accident, and the operator's response.
pub struct Accident {
    /// The name of its job.
    pub name: &'static str,
    /// The lowest level that includes it.
    pub level: Level,
    roles: Roles,
    steps: fn(&mut Site) -> Result<()>,
    /// Whether Kafka may fail in a step. The records that it then serves are compared.
    may_break_kafka: bool,
    /// False if no node of Kafka would be left to compare with.
    runs_on_kafka: bool,
    /// Whether all voters get SIGTERM together. Kafka's controlled shutdown is then disabled, because its last node
    /// could wait five minutes for a quorum.
    stops_quorum: bool,
}

const fn accident(name: &'static str, level: Level, roles: Roles, steps: fn(&mut Site) -> Result<()>) -> Accident {
    Accident { name, level, roles, steps, may_break_kafka: false, runs_on_kafka: true, stops_quorum: false }
}

/// The jobs of the step `recovery`.
pub const ACCIDENTS: &[Accident] = &[
    Accident { stops_quorum: true, ..accident("backup", Quick, Combined, backup::follow_manual) },
    accident("snapshots", Quick, Combined, rollbacks::snapshots),
    Accident { runs_on_kafka: false, ..accident("full-volumes", Quick, Combined, full_volumes::fill_and_free) },
    accident("restored-controller", Full, Separate, rollbacks::restored_controller).breaks_kafka(),
    accident("rolled-back-pair", Full, Combined, rollbacks::rolled_back_pair).breaks_kafka(),
    accident("follower-files", Full, Combined, small_files::on_stopped_follower).breaks_kafka(),
    accident("leader-files", Full, Combined, small_files::on_killed_leader).breaks_kafka(),
    accident("recent-tail", Full, Combined, elections::recent_tail),
    accident("decommission", Full, Combined, elections::decommission_with_cut_files),
    accident("dead-candidate", Full, Combined, elections::dead_candidate),
    accident("no-space", Full, Combined, damage::repair_without_space),
    accident("lost-batch", Full, Combined, damage::lost_batch),
];

impl Accident {
    const fn breaks_kafka(self) -> Self {
        Self { may_break_kafka: true, ..self }
    }

    /// Returns the number of clusters that it ran on.
    pub fn run(&self, binary: &Path, level: Level) -> Result<usize> {
        let ours = self.on_milena(binary)?;
        if level < Full || !self.runs_on_kafka {
            return Ok(1);
        }
        let theirs = self.on_kafka(binary).context("on Kafka")?;
        let missing = &theirs - &ours;
        ensure!(missing.is_empty(), "only Kafka has {missing:?}");
        Ok(2)
    }

    /// The records that are served or in `*.cut` files.
    fn on_milena(&self, binary: &Path) -> Result<Records> {
        let mut site = Site::new(Options::new(Kind::Milena(binary.to_owned())), binary, self.roles)?;
        (self.steps)(&mut site).and_then(|()| site.expect_no_harm()).with_context(|| site.cluster.keep())?;
        let served = site.served();
        let kept = &records::in_cut_files(&site.cluster)? - &served;
        println!("          {}: Milena serves {} records, and keeps {} more", self.name, served.len(), kept.len());
        Ok(&served | &kept)
    }

    fn on_kafka(&self, binary: &Path) -> Result<Records> {
        let kafka = Options::new(Kind::Kafka(oracle::ensure_jars()?));
        let kafka = if self.stops_quorum { kafka.set("controlled.shutdown.enable", "false") } else { kafka };
        let mut site = Site::new(kafka, binary, self.roles)?;
        match (self.steps)(&mut site).and_then(|()| site.settle()) {
            Err(error) if self.may_break_kafka => println!("          {}: Kafka fails: {error:#}", self.name),
            result => result.with_context(|| site.cluster.keep())?,
        }
        let served = site.served();
        println!("          {}: Kafka serves {} records", self.name, served.len());
        ensure!(!served.is_empty(), "there is no record to compare; {}", site.cluster.keep());
        Ok(served)
    }
}
