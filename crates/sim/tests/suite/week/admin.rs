//! The operator's requests. Each must succeed.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, ElectionType, NewTopic};
use milena_client::{Admin, TopicPartition};
use tokio::time::Instant;

use super::{MAX_ISR_RETURN, SECOND, Week};
use crate::cluster::operations::await_completion;
use crate::workload::ClientKind;

/// A pause counts for 10 s, and a broker that it has made slow must be well for 10 s more.
const MAX_DEMOTION: Duration = Duration::from_secs(20);

pub(super) fn topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> NewTopic {
    let configs = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    NewTopic { partitions: Some(partitions), configs, ..NewTopic::named(name) }
}

impl Week<'_> {
    pub(super) fn admin<T: 'static>(&mut self, run: impl AsyncFnOnce(Admin) -> T + 'static) -> T {
        self.sim.block_on(async |clients| run(ClientKind::Milena.build(&clients).admin()).await)
    }

    pub(super) fn create(&mut self, topic: NewTopic) {
        self.admin(async |admin| admin.create_topics(vec![topic], false).await).unwrap().remove(0).1.unwrap();
    }

    /// Starts a task that sets configs.
    pub(super) fn configure(&mut self, resource: ConfigResource, configs: &[(&str, &str)]) {
        self.sim.record(format_args!("set {configs:?} for {:?} {}", resource.kind, resource.name));
        let changes =
            configs.iter().map(|(key, value)| ConfigChange::Set(key.to_string(), value.to_string())).collect();
        let kind = self.client_kind();
        self.spawn_task("configs", async move |clients| {
            let altered = kind.build(&clients).admin().alter_configs(vec![(resource, changes)], false).await;
            altered.unwrap().remove(0).1.unwrap();
        });
    }

    /// Starts reassignments.
    pub(super) fn reassign(&mut self, targets: BTreeMap<TopicPartition, Option<Vec<i32>>>) {
        let moves = targets.iter().map(|(partition, replicas)| format!(" {partition} to {replicas:?}"));
        self.sim.record(format_args!("reassign{}", String::from_iter(moves)));
        for (_, outcome) in self.admin(async move |admin| admin.alter_reassignments(&targets, true).await).unwrap() {
            outcome.unwrap();
        }
    }

    pub(super) fn await_reassignments(&mut self) {
        let host = self
            .sim
            .spawn("moves", async |clients| await_completion(&ClientKind::Milena.build(&clients).admin()).await);
        assert!(self.sim.run_at_most(MAX_ISR_RETURN, |_| host.has_finished()), "the reassignments do not complete");
    }

    /// Leaves no work for the periodic election, so every other leader change is one that Kafka does not make.
    pub(super) fn elect_preferred_leaders(&mut self) {
        self.await_full_isr();
        let deadline = Instant::now() + MAX_DEMOTION;
        loop {
            self.sim.record(format_args!("elect the preferred leaders"));
            let mut outcomes = Vec::new();
            self.change_leaders(|week| {
                outcomes = week.admin(async |admin| admin.elect_leaders(ElectionType::Preferred, None).await).unwrap();
            });

            // A long pause makes a broker slow. Elections skip it for a while, and tell the operator so.
            let failures = Vec::from_iter(outcomes.iter().filter(|(_, outcome)| outcome.is_err()));
            if failures.is_empty() {
                return;
            }
            let was_paused = self.journal.pauses.overlap(&(deadline - 2 * MAX_DEMOTION..deadline));
            assert!(was_paused && Instant::now() < deadline, "the elections have failed: {failures:?}");
        }
    }

    /// Runs a step that changes leaders on Kafka too.
    pub(super) fn change_leaders(&mut self, step: impl FnOnce(&mut Self)) {
        // The relay holds a record for some time before it is replicated.
        let start = Instant::now() - SECOND;
        step(self);

        // A producer with acks=0 learns of the change only by losing a record.
        self.sim.run_for(2 * SECOND);
        self.journal.leader_changes.add(start..Instant::now());
    }
}
