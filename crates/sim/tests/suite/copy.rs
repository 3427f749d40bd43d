//! Kills `topic copy` at each of its requests, and delivers that request late.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use milena_client::admin::{CommittedOffset, NewTopic, OffsetSpec};
use milena_client::{Client, Environment, IsolationLevel, OffsetReset, Record, TopicPartition};
use milena_io::Rng;
use milena_operations::copy::{CopyError, Job, Outcome, Selection, Source, Transfer};
use milena_operations::position::Position;
use milena_sim::{ClientFactory, Crash, PORT, Simulation, run};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::load::SETTINGS;
use crate::topology::{Quorum, Topology};
use crate::{fixed_seeds, run_all_seeds};

const GROUP: &str = "billing";
/// The group's offset in each partition of the source.
const COMMITTED: [i64; 3] = [9, 30, 17];
/// The first run sees a source that ends here.
const EARLIER_END: i64 = 25;
const NEVER: i64 = i64::MAX;
/// A late request or an election may stop a few runs.
const MAX_RUNS: usize = 10;

/// The end of a process.
struct Fuse {
    /// The requests before the one at which it is killed.
    left: AtomicI64,
    /// That request still arrives after this time.
    delay: Duration,
    blown: Notify,
}

async fn forward(fuse: Arc<Fuse>, client: DuplexStream, broker: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_broker, mut to_broker) = tokio::io::split(broker);
    let requests = async {
        loop {
            let length = from_client.read_u32().await?;
            let mut frame = vec![0; length as usize];
            from_client.read_exact(&mut frame).await?;

            let left = fuse.left.fetch_sub(1, Ordering::Relaxed);
            if left == 0 {
                fuse.blown.notify_one();
                sleep(fuse.delay).await;
            }
            if left >= 0 {
                to_broker.write_all(&[&length.to_be_bytes()[..], &frame].concat()).await?;
            }
            if left <= 0 {
                sleep(Duration::from_secs(1)).await;
                return io::Result::Ok(());
            }
        }
    };
    let responses = async {
        drop(tokio::io::copy(&mut from_broker, &mut to_client).await);
        // The client's end must not take the late request with it.
        if fuse.left.load(Ordering::Relaxed) < 0 {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        _ = requests => {}
        () = responses => {}
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Content {
    timestamp: i64,
    value: Option<Vec<u8>>,
    headers: String,
}

struct Stored {
    partition: usize,
    offset: i64,
    key: Option<Vec<u8>>,
    content: Content,
}

/// The records of each key in their order. Those without a key have none.
fn by_key<'a>(records: impl IntoIterator<Item = &'a Stored>) -> BTreeMap<Option<Vec<u8>>, Vec<Content>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for record in records {
        keys.entry(record.key.clone()).or_default().push(record.content.clone());
    }
    keys.entry(None).or_default().sort();
    keys
}

struct Operator {
    clients: ClientFactory,
    client: Client,
}

impl Operator {
    fn new(clients: ClientFactory) -> Self {
        Self { client: clients.build(Client::builder()), clients }
    }

    /// Writes committed and aborted transactions, with identical records and with timestamps in no order.
    async fn fill(&self, topic: &str, configs: &[(&str, &str)]) {
        let admin = self.client.admin();
        let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let new = NewTopic { partitions: Some(3), configs, ..NewTopic::named(topic) };
        let allows_no_key = new.configs.is_empty();
        admin.create_topics(vec![new], false).await.unwrap().remove(0).1.unwrap();

        let producer = self.client.producer().transactional_id(topic).build().unwrap();
        let now_ms = admin.now_ms();
        for round in 0..9_i64 {
            let transaction = producer.begin().await.unwrap();
            let mut deliveries = Vec::new();
            for number in (0..14).map(|step| round * 7 + step / 2) {
                let key = format!("key-{}", number % 23);
                let value = number.to_string();
                let headers = [("round", Some(value.as_bytes()))];
                let mut record = Record::to(topic).timestamp(now_ms - number * 37 % 50).value(&value).headers(&headers);
                if !allows_no_key || number % 10 != 0 {
                    record = record.key(&key);
                }
                deliveries.push(transaction.send(&record).await.unwrap());
            }
            for delivery in deliveries {
                delivery.await.unwrap();
            }
            if round % 3 == 1 { transaction.abort().await } else { transaction.commit().await }.unwrap();
        }
        // The markers follow the commit.
        sleep(Duration::from_secs(1)).await;

        let offsets =
            (0..).zip(COMMITTED).map(|(at, offset)| (TopicPartition::new(topic, at), CommittedOffset::at(offset)));
        admin.alter_offsets(GROUP, &Vec::from_iter(offsets)).await.unwrap();
    }

    async fn read(&self, topic: &str, partitions: i32, isolation: IsolationLevel) -> Vec<Stored> {
        let mut all = Vec::new();
        for partition in (0..partitions).map(|index| TopicPartition::new(topic, index)) {
            let mut ends = self.client.admin().list_offsets(vec![(partition.clone(), OffsetSpec::Latest)]).await;
            let end = ends.remove(0).1.unwrap().offset.unwrap();
            let consumer = self.client.consumer().offset_reset(OffsetReset::Earliest).isolation_level(isolation);
            let mut consumer = consumer.build().unwrap();
            consumer.assign([partition.clone()]);

            while consumer.position(&partition).await.unwrap() < end {
                let Some(records) = consumer.poll(Duration::from_millis(100)).await.unwrap() else { continue };
                all.extend(records.iter().map(|it| Stored {
                    partition: partition.partition as usize,
                    offset: it.offset,
                    key: it.key.map(<[u8]>::to_vec),
                    content: Content {
                        timestamp: it.timestamp,
                        value: it.value.map(<[u8]>::to_vec),
                        headers: format!("{:?}", Vec::from_iter(it.headers)),
                    },
                }));
            }
        }
        all
    }

    /// One process, which is killed at the request with this number. `None` if that happens.
    async fn run(&self, copy: &Case, until: Option<i64>, kill_at: i64) -> Option<Result<Outcome, CopyError>> {
        let mut rng = self.clients.fork_rng();
        let delay = Duration::from_millis(rng.next_u64() % 400);
        let fuse = Arc::new(Fuse { left: AtomicI64::new(kill_at), delay, blown: Notify::new() });
        let client = self.client_with(Arc::clone(&fuse), rng.next_u64());

        let groups = vec![GROUP.to_owned()];
        let selection =
            Selection { until: until.map(Position::Offset), groups: groups.clone(), ..Selection::default() };
        let configs = vec![("max.message.bytes".to_owned(), "300".to_owned())];
        let topic = NewTopic { partitions: Some(copy.partitions), configs, ..NewTopic::named(&copy.target) };
        let job = Job { topic, partitioner: None, groups, checkpoint_bytes: 1600 };
        let work = async {
            let admin = client.admin();
            let source = Source::topic(&admin, &copy.source, selection).await?;
            let transfer = Transfer::prepare(&source, &source.sample().await?, &admin, &job).await?;
            transfer.run(&mut |_, id| Ok(id.to_vec()), &mut |_| {}).await
        };

        let outcome = tokio::select! {
            biased;
            () = fuse.blown.notified() => None,
            outcome = Box::pin(work) => Some(outcome),
        };
        client.close(Duration::ZERO).await;
        if let Some(Err(error)) = &outcome {
            assert!(error.is_transient(), "{}: {error:?}", copy.target);
        }
        outcome
    }

    fn client_with(&self, fuse: Arc<Fuse>, seed: u64) -> Client {
        let connector = self.clients.connector();
        let connect = move |host: String, port| {
            let connector = Arc::clone(&connector);
            let fuse = Arc::clone(&fuse);
            async move {
                let address = connector.resolve(&host).await?.remove(0);
                let broker = connector.connect(&address, port).await?;
                let (near, far) = tokio::io::duplex(1 << 16);
                tokio::spawn(forward(fuse, far, broker));
                Ok(near)
            }
        };

        let start_ms = self.client.admin().now_ms();
        let start = Instant::now();
        let clock = move || start_ms + start.elapsed().as_millis() as i64;
        let environment = Environment::default().connector(connect).wall_clock(clock).seed(seed);
        let servers = Vec::from_iter(self.client.known().brokers().map(|it| format!("{}:{PORT}", it.host)));
        Client::builder().bootstrap_servers(&servers.join(",")).build_with(environment).unwrap()
    }

    /// Repeats the command while it asks for that.
    async fn finish(&self, copy: &Case) -> Outcome {
        for _ in 0..MAX_RUNS {
            if let Some(Ok(outcome)) = self.run(copy, None, NEVER).await {
                // A late request must have arrived before the check.
                sleep(Duration::from_secs(1)).await;
                return outcome;
            }
        }
        panic!("{} is never completed", copy.target);
    }

    /// Completes the copy. Each key has its records once and in order, and the group skips none.
    async fn check(&self, copy: &Case, source: &[Stored]) {
        let outcome = self.finish(copy).await;
        let target = self.read(&copy.target, copy.partitions, IsolationLevel::ReadUncommitted).await;
        assert_eq!(by_key(&target), by_key(source), "{}", copy.target);
        assert_eq!(outcome.total, source.len() as u64);

        let mut committed = self.client.admin().committed_offsets(GROUP).await.unwrap();
        committed.retain(|(at, _)| *at.topic == copy.target);
        let ahead = Vec::from_iter(target.iter().filter(|it| it.offset >= committed[it.partition].1.offset));
        let unread = Vec::from_iter(source.iter().filter(|it| it.offset >= COMMITTED[it.partition]));
        assert_eq!((ahead.len() - unread.len()) as u64, outcome.repeats[0].1, "{}", copy.target);
        assert!(copy.partitions != 3 || ahead.len() == unread.len());

        let ahead = by_key(ahead);
        for (key, unread) in by_key(unread) {
            let is_kept = if key.is_some() {
                ahead[&key].ends_with(&unread)
            } else {
                unread.iter().all(|it| ahead[&key].contains(it))
            };
            assert!(is_kept, "{}: the group skips a record of {key:?}", copy.target);
        }
    }

    /// Kills a first run at every `step`th request, until one ends before that. A second run is killed somewhere too.
    async fn kill_at_each_request(&self, first: i64, step: usize) {
        let source = self.read("orders", 3, IsolationLevel::ReadCommitted).await;
        assert_eq!(source.len(), 6 * 14);
        let mut rng = self.clients.fork_rng();
        for kill_at in (first..).step_by(step) {
            let partitions = if rng.next_u64().is_multiple_of(3) { 3 } else { 4 };
            let copy = Case { source: "orders".to_owned(), target: format!("killed-at-{kill_at}"), partitions };
            let outcome = self.run(&copy, Some(EARLIER_END), kill_at).await;
            self.run(&copy, None, 30 + (rng.next_u64() % 70) as i64).await;

            self.check(&copy, &source).await;
            drop(self.client.admin().delete_topics(&[copy.target]).await);
            if let Some(Ok(_)) = outcome {
                assert!(kill_at > 50, "a copy has only {kill_at} requests");
                return;
            }
        }
    }
}

struct Case {
    source: String,
    target: String,
    partitions: i32,
}

fn start_node(sim: &mut Simulation) {
    sim.add_node("node-1", &SETTINGS);
    sim.start_node("node-1");
    sim.await_running("node-1");
}

/// Runs `test`, which may take longer than `block_on` allows, and calls `meanwhile` every few seconds.
fn operate(
    sim: &mut Simulation,
    test: impl AsyncFnOnce(Operator) + 'static,
    mut meanwhile: impl FnMut(&mut Simulation),
) {
    sim.block_on(async |clients| Operator::new(clients).fill("orders", &[]).await);
    let host = sim.spawn("operator", async |clients| test(Operator::new(clients)).await);
    while !sim.run_at_most(Duration::from_secs(2), |_| host.has_finished()) {
        meanwhile(sim);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_record_arrives_once_wherever_a_copy_is_killed() {
    const SEEDS: usize = 4;
    let test = |sim: &mut Simulation, seed: u64| {
        start_node(sim);
        operate(sim, async move |it| it.kill_at_each_request((seed % SEEDS as u64) as i64, SEEDS).await, |_| {});
    };
    run_all_seeds(fixed_seeds(SEEDS), |seed| format!("seed {seed}"), test);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_record_arrives_once_amid_elections() {
    let test = |sim: &mut Simulation, seed: u64| {
        let topology = Topology::new(3, 3, 3, Quorum::Static);
        topology.start(sim, &String::from_iter(SETTINGS.map(|(key, value)| format!("{key}={value}\n"))));
        let restart = |sim: &mut Simulation| {
            let node = sim.pick(topology.nodes);
            sim.crash_node_now(node, Crash::Kill);
            sim.run_for(Duration::from_secs(1));
            sim.start_node(node);
            sim.run_until("the node is in sync", |sim| sim.is_in_sync(node));
        };
        operate(sim, async move |it| it.kill_at_each_request(20 + (seed % 5) as i64, 5).await, restart);
    };
    run_all_seeds(milena_testkit::seeds(2), |seed| format!("seed {seed}"), test);
}

#[test]
fn two_runs_at_once_write_each_record_once() {
    let test = async |operator: Operator| {
        let source = operator.read("orders", 3, IsolationLevel::ReadCommitted).await;
        for lead_ms in [0, 10, 40, 100, 200] {
            let copy = Case { source: "orders".to_owned(), target: format!("twice-{lead_ms}"), partitions: 4 };
            let second = async {
                sleep(Duration::from_millis(lead_ms)).await;
                operator.run(&copy, None, NEVER).await
            };
            tokio::join!(operator.run(&copy, None, NEVER), second);
            operator.check(&copy, &source).await;
        }
    };
    run(0, move |sim| {
        start_node(sim);
        operate(sim, test, |_| {});
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_key_ends_with_its_last_value_if_both_topics_are_compacted_between_runs() {
    let test = async |operator: Operator| {
        let last_values =
            |records: &[Stored]| Vec::from_iter(by_key(records).into_iter().map(|(key, mut all)| (key, all.pop())));
        let mut has_resumed = false;
        for kill_at in (35..105).step_by(7) {
            let copy = Case { source: format!("table-{kill_at}"), target: format!("copy-{kill_at}"), partitions: 4 };
            let configs =
                [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "8000"), ("max.compaction.lag.ms", "8000")];
            operator.fill(&copy.source, &configs).await;
            let is_killed = operator.run(&copy, None, kill_at).await.is_none();
            sleep(Duration::from_secs(20)).await;

            let source = operator.read(&copy.source, 3, IsolationLevel::ReadCommitted).await;
            assert!(source.len() < 6 * 14, "the source is not compacted");
            let outcome = operator.finish(&copy).await;
            has_resumed |= is_killed && outcome.total > outcome.copied;
            let target = operator.read(&copy.target, 4, IsolationLevel::ReadUncommitted).await;
            assert_eq!(last_values(&target), last_values(&source), "{}", copy.target);
        }
        assert!(has_resumed, "no run was killed among its records");
    };
    run(0, move |sim| {
        start_node(sim);
        operate(sim, test, |_| {});
    });
}
