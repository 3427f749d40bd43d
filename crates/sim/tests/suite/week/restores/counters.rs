//! Exactly-once jobs that still run while their cluster stops. After the restore, each has the outputs that its offset says.

use milena_client::GroupMetadata;
use milena_testkit::each_seed;

use super::*;
use crate::{relay, tiered};

/// Consecutive names have different coordinators.
const JOBS: usize = 4;
const PARTITIONS: i32 = 2;

pub(super) struct Counters {
    topic: String,
    /// The number of each job's acknowledged commits.
    commits: Rc<[Cell<u64>; JOBS]>,
}

impl Counters {
    pub(super) fn start(sim: &mut Simulation, site: Site) -> Self {
        let counters = Self { topic: format!("counts{}", site.domain), commits: Rc::default() };
        let topic = admin::topic(&counters.topic, PARTITIONS, &[("remote.storage.enable", "true")]);
        let created = site.run(sim, async |client| client.admin().create_topics(vec![topic], false).await);
        created.unwrap().remove(0).1.unwrap();

        for job in 0..JOBS {
            let topic = counters.topic.clone();
            let commits = Rc::clone(&counters.commits);
            sim.spawn(&format!("counter-{job}{}", site.domain), async move |clients| {
                // Only the stop ends it.
                _ = count(&ClientKind::Milena.build(&clients), &topic, job, &commits[job]).await;
            });
        }
        sim.run_until("each job has committed", |_| counters.commits.iter().all(|count| count.get() > 0));
        pause(sim, 300);
        counters
    }

    pub(super) fn check(&self, sim: &mut Simulation, site: Site) {
        let partitions = Vec::from_iter((0..PARTITIONS).map(|index| TopicPartition::new(&*self.topic, index)));
        let logs = site.read(sim, &partitions);

        for (job, acknowledged) in self.commits.iter().map(Cell::get).enumerate() {
            let group = format!("{}-{job}", self.topic);
            let offsets = site.run(sim, async move |client| client.admin().committed_offsets(&group).await.unwrap());
            let offset = offsets.first().map_or(0, |(_, committed)| committed.offset as u64);
            assert!(offset >= acknowledged, "job {job} resumes at {offset} after {acknowledged} commits");

            for at in &partitions {
                let records = records_of(&logs, at).into_values().filter(|record| record.host == job);
                let steps = Vec::from_iter(records.map(|record| record.sequence));
                assert!(steps.iter().copied().eq(0..offset), "job {job} resumes at {offset}, but {at} has {steps:?}");
            }
        }
    }
}

/// Each transaction writes the number of its step to all partitions, and commits the next number as its offset.
async fn count(client: &Client, topic: &str, job: usize, commits: &Cell<u64>) -> Result<(), Error> {
    let producer = client.producer().transactional_id(format!("{topic}-writer-{job}")).build()?;
    let group = GroupMetadata::of(format!("{topic}-{job}"));
    loop {
        let key = RecordId { host: job, sequence: commits.get() }.to_key();
        let offsets = [(TopicPartition::new(topic, 0), CommittedOffset::at(commits.get() as i64 + 1))];

        let transaction = producer.begin().await?;
        for partition in 0..PARTITIONS {
            transaction.send(&Record::to(topic).partition(partition).key(&key)).await?;
        }
        transaction.send_offsets(&offsets, &group).await?;
        transaction.commit().await?;
        commits.set(commits.get() + 1);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn jobs_that_run_through_a_stop_repeat_and_lose_nothing_after_the_restore() {
    // In one rack no record waits for the relay, so the stop often meets a commit.
    let own =
        "log.dirs=/data\nbroker.rack=same\noffsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=3\n";
    let properties = [tiered::PROPERTIES, relay::PROPERTIES, own].concat();
    let [(old_domain, old_nodes), (new_domain, new_nodes)] = SUCCESSORS;

    each_seed(6, |seed| {
        milena_sim::run(seed, |sim| {
            let old = Site::start(sim, old_domain, old_nodes, &properties);
            old.set_store_faults(sim, &Faults { max_delay: SECOND / 20, ..Faults::default() });
            // The relay begins once the new cluster has created its internal topic.
            sim.run_until("the store has a backup", |sim| {
                sim.store().keys().iter().any(|key| key.contains("/backups/"))
            });
            let counters = Counters::start(sim, old);
            old.take_down(sim, true);

            let new = Site::start(sim, new_domain, new_nodes, &properties);
            new.restore(sim, None, None);
            counters.check(sim, new);
        });
    });
}
