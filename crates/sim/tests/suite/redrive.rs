//! Redrives of one queue that overlap, lose their network and see brokers crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Client, Record, SeekTo, TopicPartition};
use milena_operations::dead_letters::{Access, Error, Redrive};
use milena_sim::{ClientFactory, Crash, Simulation};

use crate::topology::{Quorum, Topology};
use crate::{fixed_seeds, run_all_seeds};

const PROPERTIES: &str = "log.dirs=/data
    transaction.state.log.num.partitions=1
    transaction.state.log.replication.factor=3";
/// Each has two letters.
const RECORDS: usize = 250;
const RUNS: u64 = 8;

async fn fill(clients: ClientFactory) {
    let client = clients.build(Client::builder());
    let topics =
        [("t", 1), ("dlq", 2)].map(|(name, count)| NewTopic { partitions: Some(count), ..NewTopic::named(name) });
    client.admin().create_topics(topics.into(), false).await.unwrap();

    let producer = client.producer().build().unwrap();
    let mut deliveries = Vec::new();
    for number in (0..2 * RECORDS).map(|index| (index % RECORDS).to_string()) {
        let headers = [
            ("__connect.errors.topic", "t"),
            ("__connect.errors.partition", "0"),
            ("__connect.errors.offset", number.as_str()),
            ("__connect.errors.connector.name", "sink"),
        ];
        let headers = headers.map(|(name, value)| (name, Some(value.as_bytes())));
        deliveries.push(producer.send(&Record::to("dlq").key(&number).value(&number).headers(&headers)).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

async fn redrive(clients: ClientFactory) -> Result<(), Error> {
    let admin = clients.build(Client::builder()).admin();
    let mut redrive = Redrive::open(Access::standalone(&admin), "dlq", false).await?;
    let mut spans = redrive.spans().await?;
    let outcome = redrive.send_matching(&mut spans, &Arc::default(), None, &mut |_, _| {}).await;
    redrive.close(Duration::from_secs(3)).await;
    outcome
}

/// The committed values of `t`, sorted.
async fn returned(clients: ClientFactory) -> Vec<usize> {
    let mut consumer = clients.build(Client::builder()).consumer().build().unwrap();
    let partition = TopicPartition::new("t", 0);
    consumer.assign([partition.clone()]);
    consumer.seek(&partition, SeekTo::Beginning).unwrap();

    let mut values = Vec::new();
    while let Some(records) = consumer.poll(Duration::from_secs(5)).await.unwrap() {
        for record in &records {
            values.push(str::from_utf8(record.value.unwrap()).unwrap().parse().unwrap());
        }
    }
    values.sort_unstable();
    values
}

fn interrupt(sim: &mut Simulation, topology: Topology, host: &str) {
    match sim.random_below(5) {
        // The run goes on beside the next one.
        0 | 1 => {}
        2 | 3 => sim.disconnect_client(host),
        _ => {
            let node = sim.pick(topology.brokers);
            sim.crash_node(node, Crash::Kill);
            sim.start_node(node);
            sim.await_running(node);
        }
    }
}

#[test]
#[ignore = "long"]
fn a_letter_returns_once_however_redrives_overlap_or_are_interrupted() {
    let has_fenced = AtomicBool::new(false);
    run_all_seeds(
        fixed_seeds(8),
        |seed| format!("seed {seed}"),
        |sim, _| {
            let topology = Topology::new(3, 3, 3, Quorum::Static);
            topology.start(sim, PROPERTIES);
            sim.block_on(fill);

            let mut runs = Vec::new();
            for run in 0..RUNS {
                let host = format!("redrive-{run}");
                runs.push(sim.spawn(&host, redrive));
                let lifetime = sim.random_below(400_000);
                sim.run_for(Duration::from_micros(lifetime));
                interrupt(sim, topology, &host);
            }

            // The runs that are left would fence the last one.
            sim.run_for(Duration::from_secs(15));
            sim.block_on(redrive).unwrap();
            assert_eq!(sim.block_on(returned), Vec::from_iter(0..RECORDS));

            for run in runs {
                if run.has_finished() && matches!(sim.join(run), Err(Error::Fenced)) {
                    has_fenced.store(true, Ordering::Relaxed);
                }
            }
        },
    );
    assert!(has_fenced.into_inner(), "no runs have overlapped");
}
