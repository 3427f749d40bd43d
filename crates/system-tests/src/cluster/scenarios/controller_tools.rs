//! Apache Kafka's tools with `--bootstrap-controller`, against each implementation as the active controller.

use anyhow::{Result, ensure};
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::wait::wait_for;

use super::stage::Stage;
use crate::cluster::quorum;
use crate::system;

const LOG_LEVEL: &str = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn";
const QUORUM: &str = "org.apache.kafka.tools.MetadataQuorumCommand @";
const CONFIGS: &str = "org.apache.kafka.tools.ConfigCommand @ --entity-type brokers --entity-default";

pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    for (leader, follower) in stage.voter_pairs()? {
        stage.led_by(leader, |stage| run_tools(&stage.cluster, leader, follower))?;
    }
    Ok(String::new())
}

fn run_tools(cluster: &Cluster, leader: i32, follower: i32) -> Result<()> {
    let libs = oracle::jars()?;
    // `@` stands for the option with the leader's address. The output must include `expected`, apart from spacing.
    let tool = |line: &str, expected: &str| {
        let line = line.replacen('@', &format!("--bootstrap-controller {}", cluster.controller_addr(leader)), 1);
        let output = system::output(oracle::java(&libs, 256).arg(LOG_LEVEL).args(line.split(' ')))?;
        let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(words.contains(expected), "{line} did not print {expected:?}:\n{output}");
        Ok(())
    };
    let node = cluster.node(follower);
    let (directory_id, port) = (node.directory_id()?, node.addr().port());
    tool(&format!("{QUORUM} describe --status"), &format!("ClusterId: {CLUSTER_ID} LeaderId: {leader} "))?;
    tool(&format!("{QUORUM} describe --replication"), &format!(" {follower} {directory_id} "))?;
    tool("org.apache.kafka.tools.ClusterTool list-endpoints @", &format!("{follower} 127.0.0.1 {port} "))?;
    let kraft = "kraft.version SupportedMinVersion: 0 SupportedMaxVersion: 1 FinalizedVersionLevel: 1";
    tool("org.apache.kafka.tools.FeatureCommand @ describe", kraft)?;
    tool("org.apache.kafka.tools.reassign.ReassignPartitionsCommand @ --list", "No partition reassignments found")?;
    let setting = format!("log.cleaner.backoff.ms={leader}");
    tool(&format!("{CONFIGS} --alter --add-config {setting}"), "Completed updating")?;
    wait_for("the new config", || tool(&format!("{CONFIGS} --describe"), &setting))?;
    tool(&format!("{QUORUM} remove-controller -i {follower} -d {directory_id}"), "Removed")?;
    cluster.wait_for_quorum("the removal", |state| state.voter(follower).is_none())?;
    let add = format!("{QUORUM} --command-config {} add-controller", node.config().display());
    quorum::wait_for_observer(cluster, follower)?;
    tool(&add, "Added")?;
    cluster.wait_for_quorum("the addition", |state| state.voter(follower).is_some()).map(drop)
}
