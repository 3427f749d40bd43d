//! MirrorMaker 2 in its dedicated mode.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;
use milena_testkit::server::Server;
use milena_testkit::server::process::Process;
use milena_testkit::tool::Tool;

use crate::bench::JVM;
use crate::setup;

/// One direction between single nodes. The producer's batches are as large as the load's, where the default is a quarter.
const SETTINGS: &str = "\
clusters=a,b
plugin.discovery=service_load
a->b.enabled=true
a->b.sync.group.offsets.enabled=true
b.producer.batch.size=65536
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
emit.heartbeats.enabled=false
sync.topic.acls.enabled=false
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
";

/// Copies the topics that exist, and logs to `mirror-maker.log` in `dir`.
pub(super) fn start(dir: &Path, source: &Server, target: &Server) -> Result<Process> {
    let jars = setup::fetch(Tool::MirrorMaker)?;
    let config = dir.join("mirror-maker.properties");
    let addresses = format!("a.bootstrap.servers={}\nb.bootstrap.servers={}\n", source.addr(), target.addr());
    fs::write(&config, addresses + SETTINGS)?;
    let log = File::create(dir.join("mirror-maker.log"))?;
    let mut java = Command::new("java");
    // The heap of connect-mirror-maker.sh. The last flag wins.
    java.args(JVM).args(["-Xms256m", "-Xmx2g", "-cp"]).arg(jars.join("*"));
    java.arg("org.apache.kafka.connect.mirror.MirrorMaker").arg(config);
    Process::spawn(java.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
}
