//! An operator who follows the remedy of each message, and knows nothing else about the faults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_client::admin::{ElectionType, PartitionDescription};
use milena_client::{Admin, Error, TopicPartition};
use milena_io::Disk;
use milena_operations::cluster_state;
use milena_operations::recovery::{Impact, Reports};
use milena_protocol::ErrorCode;
use tokio::time::timeout;

use super::files::{METADATA_DIR, Replica};
use super::writes::client;
use super::{Accidents, BROKERS, RECOVERY_TIMEOUT};
use crate::topology::{Node, id, node};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
const METADATA_FILES: [&str; 2] = ["__cluster_metadata-0", "metadata-log-checkpoint"];

/// The input of `cluster health` and `cluster recover`.
pub(super) struct Health {
    running: Vec<i32>,
    pub(super) partitions: BTreeMap<TopicPartition, PartitionDescription>,
    pub(super) reports: Reports,
}

impl Accidents<'_> {
    /// Every command has a new client, as a new process has.
    fn command<T: 'static>(&mut self, run: impl AsyncFnOnce(Admin) -> Result<T, Error> + 'static) -> Result<T, String> {
        let output = self.sim.block_on(async |clients| timeout(COMMAND_TIMEOUT, run(client(&clients).admin())).await);
        output.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    pub(super) fn health(&mut self) -> Result<Health, String> {
        self.command(async |admin| {
            let running = Vec::from_iter(admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id));
            let topics = cluster_state::topics(&admin).await?;
            let partitions = cluster_state::partitions(&topics).map(|(name, it)| (name, it.clone())).collect();
            let reports = Reports::read(&admin.within(COMMAND_TIMEOUT / 8), &running).await;
            Ok(Health { running, partitions, reports })
        })
    }

    /// Sends the requests of `cluster recover --execute`. Returns the topics whose election has succeeded.
    pub(super) fn recover(&mut self) -> Vec<String> {
        let Ok(Health { running, mut partitions, reports }) = self.health() else { return Vec::new() };
        partitions.retain(|_, it| it.leader.is_none() && it.replicas.iter().any(|id| running.contains(id)));
        if partitions.is_empty() {
            return Vec::new();
        }
        let names = Vec::from_iter(partitions.into_keys());
        for name in &names {
            self.sim.record(format_args!("operator: recover {name}: {:?}", reports.elections.get(name)));
            self.oracle.allow_fork(self.sim, &name.topic);
        }
        let outcomes = self.command(async move |admin| admin.elect_leaders(ElectionType::Unclean, Some(&names)).await);
        let elected = outcomes.into_iter().flatten().filter(|(_, outcome)| outcome.is_ok());
        let elected = Vec::from_iter(elected.map(|(name, _)| name.topic.to_string()));
        self.sim.record(format_args!("operator: elected in {elected:?}"));
        elected
    }

    /// Precedes the start of a node. Fails if it has exited for a reason that the faults do not explain, or without a remedy.
    pub(super) fn follow_exit_message(&mut self, node: Node) {
        let Some(message) = self.sim.exit_error(node) else { return };
        let is_rolled_back = self.oracle.lasting_topics.is_some();
        if is_rolled_back && message.contains("start this node again") {
            return;
        }
        if is_rolled_back && message.contains("metadata-log-checkpoint away") {
            self.move_metadata_away(node);
        } else if message.contains("remove the one that lacks records") && !self.backups.is_empty() {
            self.remove_duplicate(node, &message);
        } else if !self.restore_named_files(node, &message) {
            self.fail(&format!("no remedy: {node} has exited: {message}"));
        }
    }

    fn move_metadata_away(&mut self, node: Node) {
        self.sim.record(format_args!("operator: move the metadata of {node} away"));
        self.has_moved_metadata = true;
        let disk = self.sim.disk(node);
        let [log, checkpoint] = METADATA_FILES.map(|name| Path::new(METADATA_DIR).join(name));
        disk.remove_dir_all(&log).unwrap();
        _ = disk.remove_file(&checkpoint);
        disk.sync_file_system(Path::new("/")).unwrap();
    }

    /// The message begins with the two directories of a partition.
    fn remove_duplicate(&mut self, node: Node, message: &str) {
        let disk = self.sim.disk(node).clone();
        let end = |dir: &PathBuf| Replica::read(&disk, dir.clone(), &[]).batches.last().map(|batch| batch.offsets.end);
        let shorter =
            message.split(' ').filter(|word| word.starts_with('/')).map(PathBuf::from).min_by_key(end).unwrap();
        self.sim.record(format_args!("operator: remove {} on {node}", shorter.display()));
        self.oracle.inject(self.sim, node, |_| _ = disk.remove_dir_all(&shorter));
        disk.sync_file_system(Path::new("/")).unwrap();
    }

    /// Follows the advice of `doctor` for brokers that lack space or have an offline directory.
    pub(super) fn follow_advice(&mut self) -> Result<Health, String> {
        let health = self.health()?;
        for condition in health.reports.conditions.iter().filter(|it| it.kind == "awaits-space") {
            self.enlarge_disk(node(condition.broker));
        }
        for broker in BROKERS.into_iter().filter(|broker| health.running.contains(&id(broker))) {
            let is_offline = health.partitions.values().any(|it| it.offline.contains(&id(broker)));
            if is_offline && self.has_offline_dir(broker) && self.restore_named_files(broker, "meta.properties") {
                self.stop(broker);
                self.bring_back(broker);
            }
        }
        Ok(health)
    }

    fn has_offline_dir(&mut self, broker: Node) -> bool {
        let dirs = self.command(async move |admin| admin.describe_log_dirs(&[id(broker)]).await?.remove(0).1);
        dirs.is_ok_and(|dirs| dirs.iter().any(|dir| dir.error == Some(ErrorCode::KAFKA_STORAGE_ERROR)))
    }

    /// Starts all nodes and follows their messages, until the cluster is healthy. With all replicas running, that must
    /// take no unclean election.
    pub(super) fn attend(&mut self) -> Health {
        self.sim.record(format_args!("require that the cluster becomes healthy"));
        let start = self.sim.elapsed();
        loop {
            self.topology.nodes.iter().for_each(|node| self.bring_back(node));
            let problem = match self.follow_advice().and_then(|health| self.verify(health)) {
                Ok(health) => return health,
                Err(problem) => problem,
            };
            let waited = self.sim.elapsed() - start;
            if waited > RECOVERY_TIMEOUT {
                self.fail(&format!("no recovery: {problem}"));
            }
            self.sim.run_for(Duration::from_millis(700).max(waited / 3));
        }
    }

    fn verify(&self, health: Health) -> Result<Health, String> {
        if let Some(node) = self.topology.nodes.iter().find(|node| !self.sim.is_running(node)) {
            return Err(format!("{node} does not start: {:?}", self.sim.exit_error(node)));
        }
        let Reports { conditions, elections, .. } = &health.reports;
        for (name, it) in health.partitions.iter().filter(|(name, _)| !self.oracle.beyond_repair.contains(&*name.topic))
        {
            let unhealthy = conditions.iter().find(|it| it.partition == *name && it.impact() == Impact::Unhealthy);
            if it.leader.is_none() || it.in_sync.len() < it.replicas.len() || unhealthy.is_some() {
                let state = format!("{name} has the leader {:?} and the ISR {:?}", it.leader, it.in_sync);
                return Err(format!("{state}: {unhealthy:?}\n{it:?}\n{:?}", elections.get(name)));
            }
        }
        Ok(health)
    }

    /// Asks for a broker to lead all its partitions, because only a leader shows its indexes and offsets to clients.
    pub(super) fn promote(&mut self, broker: Node, health: Health) {
        let mut targets = BTreeMap::new();
        for (name, mut partition) in health.partitions {
            partition.replicas.sort_by_key(|replica| *replica != id(broker));
            targets.insert(name, Some(partition.replicas));
        }
        let result = self.command(async move |admin| {
            admin.alter_reassignments(&targets, true).await?;
            admin.elect_leaders(ElectionType::Preferred, None).await.map(drop)
        });
        self.sim.record(format_args!("operator: prefer {broker}: {result:?}"));
    }
}
