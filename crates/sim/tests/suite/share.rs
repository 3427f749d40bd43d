//! A share group whose members accept, release, reject, renew and ignore records. A record is never dropped: it is
//! accepted, or it reaches the dead-letter queue after a rejection or at the delivery limit.

mod deliveries;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic, ResourceType};
use milena_client::{AcknowledgeType, AcknowledgementMode, AcquireMode, OffsetReset, TopicPartition};
use milena_io::Rng;
use milena_sim::{ClientFactory, ClientHost, Simulation};

use crate::history::Logs;
use crate::load::CLIENT_HOSTS;
use crate::watcher::Watcher;
use crate::workload::{CLOSE_TIMEOUT, POLL_TIMEOUT, add_records, client, pause};

pub(crate) const GROUP: &str = "workers";
pub(crate) const DEAD_LETTERS: &str = "dlq.workers";
const LOCK_DURATION: Duration = Duration::from_secs(1);
const DELIVERY_LIMIT: i64 = 3;
/// In most runs, the wait before the last delivery.
const BACKOFF: Duration = Duration::from_millis(700);

/// Short intervals, so that lock timeouts, snapshots and pruning happen during a run.
pub(crate) const PROPERTIES: &str = "\
    group.share.min.heartbeat.interval.ms=100
    group.share.heartbeat.interval.ms=500
    group.share.min.session.timeout.ms=1000
    group.share.session.timeout.ms=3000
    group.share.min.record.lock.duration.ms=1000
    share.coordinator.state.topic.num.partitions=2
    share.coordinator.snapshot.update.records.per.snapshot=5
    share.coordinator.cold.partition.snapshot.interval.ms=2000
    share.coordinator.state.topic.prune.interval.ms=1500
";

#[derive(Default)]
struct ShareHistory {
    received: Logs,
    /// The partitions and offsets that a member has tried to reject.
    rejected: BTreeSet<(i32, i64)>,
    /// Those that a member has tried to accept, or that are in the dead-letter queue.
    finished: BTreeSet<(i32, i64)>,
    is_stopped: bool,
}

pub(crate) struct ShareLoad {
    topic: &'static str,
    backoff: Duration,
    history: Rc<RefCell<ShareHistory>>,
    hosts: Vec<ClientHost<()>>,
}

impl ShareLoad {
    /// Starts two members for each partition of `topic`.
    pub(crate) fn start(sim: &mut Simulation, topic: &'static str) -> Self {
        sim.block_on(configure);
        let backoff = sim.pick(&[Duration::ZERO, BACKOFF, BACKOFF]);
        if !backoff.is_zero() {
            let waits = format!("200,{}", backoff.as_millis());
            sim.block_on(async move |clients| {
                set_configs(&clients, GROUP, &[("milena.share.retry.backoff.ms", &waits)]).await
            });
        }

        // The configs must have reached all brokers.
        sim.run_for(Duration::from_secs(1));
        let history = Rc::<RefCell<ShareHistory>>::default();
        let shared = Rc::clone(&history);
        let mut hosts =
            vec![sim.spawn(CLIENT_HOSTS[0], async move |clients| read_dead_letters(&clients, &shared).await)];
        for host in CLIENT_HOSTS {
            for mode in [AcquireMode::BatchOptimized, AcquireMode::RecordLimit] {
                let history = Rc::clone(&history);
                hosts.push(sim.spawn(host, async move |clients| consume(&clients, topic, mode, &history).await));
            }
        }
        Self { topic, backoff, history, hosts }
    }

    /// Waits until every record of `logs` is finished, and checks the deliveries.
    pub(crate) fn finish(self, sim: &mut Simulation, logs: &Logs, watcher: &Watcher) {
        let Self { topic, backoff, history, hosts } = self;
        let mut open = Vec::from_iter(logs.keys().filter(|at| at.0 == topic).map(|at| (at.1, at.2)));
        sim.run_at_most(Duration::from_secs(90), |_| {
            open.retain(|position| !history.borrow().finished.contains(position));
            open.is_empty()
        });
        assert!(open.is_empty(), "the share group has dropped {open:?} of {topic}");
        history.borrow_mut().is_stopped = true;
        hosts.into_iter().for_each(|host| sim.join(host));
        for (position, id) in &history.borrow().received {
            assert_eq!(logs.get(position), Some(id), "a share consumer got a lost or aborted record at {position:?}");
        }
        watcher.await_full_isr(sim);
        deliveries::check(&sim.take_share_traffic(), topic, backoff, watcher);
    }
}

pub(crate) async fn configure(clients: ClientFactory) {
    let (admin, configs) =
        (client(&clients).admin(), vec![("errors.deadletterqueue.group.enable".into(), "true".into())]);
    let created = admin.create_topics(vec![NewTopic { configs, ..NewTopic::named(DEAD_LETTERS) }], false).await;
    assert!(created.unwrap().iter().all(|(_, outcome)| outcome.is_ok()));
    let changes = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.record.lock.duration.ms", &LOCK_DURATION.as_millis().to_string()),
        ("share.delivery.count.limit", &DELIVERY_LIMIT.to_string()),
        ("errors.deadletterqueue.topic.name", DEAD_LETTERS),
    ];
    set_configs(&clients, GROUP, &changes).await;
}

pub(crate) async fn set_configs(clients: &ClientFactory, group: &str, configs: &[(&str, &str)]) {
    let changes = configs.iter().map(|&(key, value)| ConfigChange::Set(key.into(), value.into())).collect();
    let group = ConfigResource { kind: ResourceType::Group, name: group.into() };
    let altered = client(clients).admin().alter_configs(vec![(group, changes)], false).await;
    altered.unwrap().into_iter().for_each(|(_, outcome)| outcome.unwrap());
}

async fn consume(clients: &ClientFactory, topic: &str, mode: AcquireMode, history: &RefCell<ShareHistory>) {
    use AcknowledgeType::{Accept, Reject, Release, Renew};
    let builder = client(clients).share_consumer().group_id(GROUP).acquire_mode(mode).max_records(3);
    let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
    consumer.subscribe([topic]).unwrap();
    let mut rng = clients.fork_rng();
    while !history.borrow().is_stopped {
        let records = consumer.poll(POLL_TIMEOUT).await.unwrap_or_else(|error| {
            assert!(error.is_retriable(), "a share consumer has failed: {error}");
            None
        });
        let Some(records) = records else { continue };
        add_records(&mut history.borrow_mut().received, &records);
        pause(&mut rng, 150).await;
        for record in &records {
            let kinds = [Accept, Accept, Accept, Accept, Release, Release, Release, Reject, Renew];
            let Some(&kind) = kinds.get(rng.below(kinds.len() as u64 + 1) as usize) else { continue };
            let position = (records.partition(), record.offset);
            match (kind, consumer.acknowledge(&records, record.offset, kind)) {
                (Accept, Ok(())) => _ = history.borrow_mut().finished.insert(position),
                (Reject, Ok(())) => _ = history.borrow_mut().rejected.insert(position),
                _ => {}
            }
        }
        // Otherwise the next fetch carries the acknowledgements.
        if rng.below(2) == 0 {
            let _ = consumer.commit().await;
        }
    }
    let _ = consumer.close(CLOSE_TIMEOUT).await;
}

async fn read_dead_letters(clients: &ClientFactory, history: &RefCell<ShareHistory>) {
    let mut consumer = client(clients).consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
    consumer.assign([TopicPartition::new(DEAD_LETTERS, 0)]);
    while !history.borrow().is_stopped {
        let Ok(Some(records)) = consumer.poll(POLL_TIMEOUT).await else { continue };
        for record in &records {
            let [partition, offset, count] = ["partition", "offset", "delivery.count"].map(|name| {
                let header = record.headers.iter().find(|header| header.key.ends_with(name.as_bytes())).unwrap();
                str::from_utf8(header.value.unwrap()).unwrap().parse::<i64>().unwrap()
            });
            let (position, mut history) = ((partition as i32, offset), history.borrow_mut());
            let is_due = count == DELIVERY_LIMIT || history.rejected.contains(&position);
            assert!(is_due, "{position:?} is archived after {count} deliveries");
            history.finished.insert(position);
        }
    }
}
