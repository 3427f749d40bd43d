//! Runs the timer of the followers' delays, and takes the silent and slow ones out of the ISRs that can spare them.

use std::sync::Arc;
use std::time::Duration;

use milena_isr::{Behind, Sick, TICK};
use milena_metadata::Cluster;
use milena_peers::metadata_cache::MetadataCache;
use milena_replica::directory::Directory;
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_runtime::Env;
use milena_types::BrokerId;

use super::{Failover, syncs_appends};

/// Kafka's default `replica.lag.time.max.ms`. An operator who raises it wants to wait for followers.
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(30);

/// Whether the ISR of a partition that this broker leads is safe without `id`, and all its other followers are `well`.
pub(crate) fn can_spare(
    cluster: &Cluster,
    partition: &Partition,
    isr: &[BrokerId],
    id: BrokerId,
    well: &[BrokerId],
) -> bool {
    // The leader is no follower.
    let only_leader_is_unlisted = isr.iter().filter(|member| **member != id && !well.contains(member)).count() == 1;
    only_leader_is_unlisted && cluster.can_spare(isr, id, partition.settings().min_isr)
}

impl Failover {
    /// Runs until it is dropped. `submit` sends a partition's proposal.
    pub(crate) async fn watch_followers(&self, env: &Env, metadata: &MetadataCache, submit: impl Fn(&Arc<Partition>)) {
        let mut partitions = Vec::new();
        let mut behind = Vec::new();
        let mut directories = Vec::new();
        loop {
            let is_idle = partitions.is_empty() && self.followers.lock().is_idle();
            partitions.clear();
            behind.clear();
            if is_idle {
                self.uncommitted.until_any().await;
            }
            tokio::time::sleep(TICK).await;
            self.uncommitted.take(&mut partitions);
            let max_lag = metadata.config().replica_lag_time_max();
            let shrinks_early = max_lag <= DEFAULT_MAX_LAG && self.state.lock().rules.shrinks_early;
            if shrinks_early {
                partitions.iter().for_each(|partition| partition.find_behind(&mut behind));
                self.time_own_syncs(&partitions, &mut directories);
            }
            for sick in self.tick(&behind, env.monotonic()) {
                if behind.iter().any(|it| it.id == sick.id && it.is_awaited) {
                    self.remove(&sick, &partitions, metadata, env.monotonic(), &submit);
                }
            }
        }
    }

    /// Gives the followers the time that this broker's disks take for `partitions`. Without any, `directories` keeps
    /// those of the last ones, because an excluded follower is still timed after the commit.
    fn time_own_syncs(&self, partitions: &[Arc<Partition>], directories: &mut Vec<Arc<Directory>>) {
        if !partitions.is_empty() {
            directories.clear();
        }
        for partition in partitions.iter().filter(|partition| syncs_appends(partition)) {
            let directory = partition.directory();
            if !directories.iter().any(|known| Arc::ptr_eq(known, &directory)) {
                directory.run_probe(false);
                directories.push(Arc::clone(&directory));
            }
        }

        let time = directories.iter().map(|directory| directory.probe.peak()).max();
        self.followers.lock().set_own_sync_time(time.unwrap_or_default());
    }

    fn tick(&self, behind: &[Behind], now: Duration) -> Vec<Sick> {
        let state = self.state.lock();
        let recovered = self.followers.lock().tick(behind, |id| state.symptom(id));
        drop(state);
        for id in recovered {
            self.followers.lock().release(id, now);
            tracing::info!("Broker {id} fetches promptly again, and may return to the ISRs");
        }
        self.followers.lock().sick()
    }

    fn remove(
        &self,
        sick: &Sick,
        partitions: &[Arc<Partition>],
        metadata: &MetadataCache,
        now: Duration,
        submit: impl Fn(&Arc<Partition>),
    ) {
        let image = metadata.image();
        let left = partitions.iter().filter(|partition| {
            partition.leave_behind(sick.id, |isr| can_spare(image.cluster(), partition, isr, sick.id, &sick.better))
        });
        for partition in left {
            submit(partition);
            let probation = self.followers.lock().exclude(sick, now, metadata.config().replica_lag_time_max());
            if let Some(probation) = probation {
                tracing::warn!(
                    "Broker {} is {}, and leaves the ISRs in which it holds up writes until it has fetched promptly for {} s",
                    sick.id,
                    sick.symptom.name(),
                    probation.as_secs(),
                );
            }
        }
    }

    /// Ends the exclusions that no partition of this leader is affected by. Such a follower may never fetch from it again.
    pub(crate) fn release_unaffected(&self, replicas: &Replicas, now: Duration) {
        let excluded = self.followers.lock().excluded();
        for (id, _) in excluded {
            if !replicas.topics().partitions().any(|it| it.is_leader() && it.does_without(id, |_| true)) {
                self.followers.lock().release(id, now);
            }
        }
    }
}
