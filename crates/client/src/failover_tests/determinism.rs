//! With its own [`Environment`], a client sends the same bytes at the same times in every run.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_records::Batch;
use milena_rpc::Connector;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, Health, TOPIC};
use super::{SECOND, at};
use crate::{Client, Environment, OffsetReset, Record};

const START_MS: i64 = 1_700_000_000_000;

/// Every write of a client: its time, the host and the bytes.
type Trace = Vec<(Duration, String, Vec<u8>)>;

/// Connects to a broker of the cluster, and records the client's writes.
async fn connect(cluster: Cluster, host: String, trace: Arc<Mutex<Trace>>, start: Instant) -> io::Result<DuplexStream> {
    let (mut responses, mut requests) = split(cluster.connect(&host, 1).await?);
    let (ours, theirs) = duplex(1 << 16);
    let (mut from_client, mut to_client) = split(theirs);
    tokio::spawn(async move {
        tokio::io::copy(&mut responses, &mut to_client).await?;
        to_client.shutdown().await
    });
    tokio::spawn(async move {
        let mut bytes = Vec::new();
        while from_client.read_buf(&mut bytes).await? > 0 {
            requests.write_all(&bytes).await?;
            trace.lock().push((start.elapsed(), host.clone(), std::mem::take(&mut bytes)));
        }
        requests.shutdown().await
    });
    Ok(ours)
}

/// Produces to and consumes from six partitions while a broker fails.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64) -> Trace {
    let (cluster, trace, start) = (Cluster::new(&[1, 2, 3, 1, 2, 3]), Arc::<Mutex<Trace>>::default(), Instant::now());
    let connector = {
        let (cluster, trace) = (cluster.clone(), Arc::clone(&trace));
        move |host, _| connect(cluster.clone(), host, Arc::clone(&trace), start)
    };
    let wall_clock = move || START_MS + start.elapsed().as_millis() as i64;
    let environment = Environment::default().connector(connector).wall_clock(wall_clock).seed(seed);
    let client = Client::builder().bootstrap_servers("1:1,2:1").build_with(environment).unwrap();
    let producer = client.producer().set("batch.size", "0").unwrap().build().unwrap();
    let mut consumer = client.consumer().offset_reset(OffsetReset::Earliest).build().unwrap();
    consumer.assign((0..6).map(at));
    let mut member = client.consumer().group_id("g").offset_reset(OffsetReset::Earliest).build().unwrap();
    member.subscribe([TOPIC]).unwrap();
    let produce = async {
        for number in 0..40 {
            producer.send(&Record::to(TOPIC).value("v")).await.unwrap();
            sleep(SECOND / 10).await;
            if number == 10 {
                cluster.fail(2, Health::Down, 3);
            }
        }
        producer.flush().await;
    };
    let consume = async {
        let mut count = 0;
        while count < 40 {
            count += consumer.recv().await.unwrap().len();
        }
    };
    let all = async { tokio::join!(produce, consume, async { member.recv().await.map(drop) }) };
    timeout(60 * SECOND, all).await.expect("all records are consumed").2.unwrap();
    let batches = cluster.state().partitions.iter().flat_map(|partition| partition.batches.clone()).collect::<Vec<_>>();
    let mut timestamps = batches.iter().map(|batch| Batch::parse(batch).unwrap().max_timestamp());
    assert!(timestamps.all(|timestamp| (START_MS..=wall_clock()).contains(&timestamp)));
    trace.lock().clone()
}

#[test]
fn the_same_seed_gives_the_same_bytes_at_the_same_times() {
    // A new thread has its own hash seeds and thread-local generators.
    let run_on_new_thread = |seed| std::thread::scope(|scope| scope.spawn(|| run(seed)).join().unwrap());
    let traces = [1, 2, 3].map(|seed| {
        let trace = run_on_new_thread(seed);
        assert!(trace == run_on_new_thread(seed), "seed {seed} gives two different traces");
        trace
    });
    assert!(traces[0] != traces[1] && traces[1] != traces[2], "the seed has no effect");
}
