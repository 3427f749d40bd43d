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
use milena_testkit::tool::Tool;

use crate::Part::{self, Clusters, Default};
use crate::Test;
use crate::storage::binary;
use records::Records;
use site::Roles::{self, Combined, Separate};
use site::Site;

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    for accident in ACCIDENTS {
        let name = format!("recovery/{}", accident.name);
        if accident.part == Default {
            tests.push(Test::new(&name, Default, accident.tools, |it| accident.on_milena(binary(it)?).map(drop)));
        }
        if accident.runs_on_kafka {
            let tools = [&[Tool::Kafka], accident.tools].concat();
            tests.push(Test::new(name + "/compared", Clusters, &tools, |it| accident.compare(binary(it)?)));
        }
    }
    tests
}

/// An accident, and the operator's response.
struct Accident {
    name: &'static str,
    /// In the default part, it also runs without the comparison with Kafka.
    part: Part,
    tools: &'static [Tool],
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

const fn accident(name: &'static str, part: Part, roles: Roles, steps: fn(&mut Site) -> Result<()>) -> Accident {
    Accident { name, part, tools: &[], roles, steps, may_break_kafka: false, runs_on_kafka: true, stops_quorum: false }
}

const ACCIDENTS: &[Accident] = &[
    Accident {
        stops_quorum: true,
        tools: &[Tool::Tar],
        ..accident("backup", Default, Combined, backup::follow_manual)
    },
    accident("snapshots", Default, Combined, rollbacks::snapshots),
    Accident { runs_on_kafka: false, ..accident("full-volumes", Default, Combined, full_volumes::fill_and_free) }
        .on_small_disks(),
    accident("restored-controller", Clusters, Separate, rollbacks::restored_controller).breaks_kafka(),
    accident("rolled-back-pair", Clusters, Combined, rollbacks::rolled_back_pair).breaks_kafka(),
    accident("follower-files", Clusters, Combined, small_files::on_stopped_follower).breaks_kafka(),
    accident("leader-files", Clusters, Combined, small_files::on_killed_leader).breaks_kafka(),
    accident("recent-tail", Clusters, Combined, elections::recent_tail),
    accident("decommission", Clusters, Combined, elections::decommission_with_cut_files),
    accident("dead-candidate", Clusters, Combined, elections::dead_candidate),
    accident("no-space", Clusters, Combined, damage::repair_without_space).on_small_disks(),
    accident("lost-batch", Clusters, Combined, damage::lost_batch),
];

impl Accident {
    const fn breaks_kafka(self) -> Self {
        Self { may_break_kafka: true, ..self }
    }

    const fn on_small_disks(self) -> Self {
        Self { tools: &[Tool::UserNamespaces], ..self }
    }

    fn compare(&self, binary: &Path) -> Result<()> {
        let ours = self.on_milena(binary)?;
        let theirs = self.on_kafka(binary).context("on Kafka")?;
        let missing = &theirs - &ours;
        ensure!(missing.is_empty(), "only Kafka has {missing:?}");
        Ok(())
    }

    /// The records that are served or in `*.cut` files.
    fn on_milena(&self, binary: &Path) -> Result<Records> {
        let mut site = Site::new(Options::new(Kind::Milena(binary.to_owned())), binary, self.roles)?;
        (self.steps)(&mut site).and_then(|()| site.expect_no_harm()).with_context(|| site.cluster.keep())?;
        let served = site.served();
        let kept = &records::in_cut_files(&site.cluster)? - &served;
        println!("{}: Milena serves {} records, and keeps {} more", self.name, served.len(), kept.len());
        Ok(&served | &kept)
    }

    fn on_kafka(&self, binary: &Path) -> Result<Records> {
        let kafka = Options::new(Kind::Kafka(oracle::jars()?));
        let kafka = if self.stops_quorum { kafka.set("controlled.shutdown.enable", "false") } else { kafka };
        let mut site = Site::new(kafka, binary, self.roles)?;
        match (self.steps)(&mut site).and_then(|()| site.settle()) {
            Err(error) if self.may_break_kafka => println!("{}: Kafka fails: {error:#}", self.name),
            result => result.with_context(|| site.cluster.keep())?,
        }
        let served = site.served();
        println!("{}: Kafka serves {} records", self.name, served.len());
        ensure!(!served.is_empty(), "there is no record to compare; {}", site.cluster.keep());
        Ok(served)
    }
}
