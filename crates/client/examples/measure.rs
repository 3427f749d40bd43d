//! Benchmarks the client, for comparison with the same programs on librdkafka and the Java client.
//! `bench/clients/README.md` describes each command, and `cargo xtask bench --clients` runs them all.

use std::collections::VecDeque;
use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use milena_client::{Client, Delivery, OffsetReset, Producer, Record, TopicPartition};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep_until};

const BLOCK: usize = 1 << 20;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;
type Settings<'a> = Vec<(&'a str, &'a str)>;

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Spawned as a task, because waking the future of `block_on` itself costs a system call.
    println!("{:.1}", runtime.block_on(runtime.spawn(measure()))??);
    Ok(())
}

async fn measure() -> Outcome<f64> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (settings, plain): (Vec<_>, Vec<_>) = arguments.iter().map(String::as_str).partition(|text| text.contains('='));
    let settings = settings.into_iter().filter_map(|setting| setting.split_once('=')).collect();
    match *plain {
        ["produce", bootstrap, topic, count, warm_up, size] => {
            let producer = producer(bootstrap, settings)?;
            produce(&producer, topic, count.parse()?, warm_up.parse()?, size.parse()?).await
        }
        ["consume", bootstrap, topic, count, warm_up] => {
            consume(bootstrap, topic, count.parse()?, warm_up.parse()?, settings).await
        }
        ["pace", bootstrap, topic, rate, seconds, size] => {
            let producer = producer(bootstrap, settings)?;
            pace(&producer, topic, rate.parse()?, seconds.parse()?, size.parse()?).await
        }
        _ => Err("bench/clients/README.md has the arguments".into()),
    }
}

fn producer(bootstrap: &str, settings: Settings<'_>) -> Outcome<Producer> {
    let client = Client::builder().bootstrap_servers(bootstrap).build()?;
    Ok(client.producer().properties(settings)?.build()?)
}

/// Returns the CPU time per record, in nanoseconds.
async fn produce(producer: &Producer, topic: &str, count: usize, warm_up: usize, size: usize) -> Outcome<f64> {
    let values = Values::new();
    send_many(producer, topic, &values, warm_up, size).await?;
    let before = processor();
    send_many(producer, topic, &values, count, size).await?;
    Ok((processor() - before) / count as f64)
}

async fn send_many(producer: &Producer, topic: &str, values: &Values, count: usize, size: usize) -> Outcome<()> {
    let mut last = None;
    for number in 0..count {
        last = Some(producer.send(&Record::to(topic).value(values.get(number, size))).await?);
    }
    producer.flush().await;
    if let Some(last) = last {
        last.await?;
    }
    Ok(())
}

/// Returns the CPU time per record, in nanoseconds.
async fn consume(bootstrap: &str, topic: &str, count: usize, warm_up: usize, settings: Settings<'_>) -> Outcome<f64> {
    let client = Client::builder().bootstrap_servers(bootstrap).build()?;
    let mut consumer = client.consumer().offset_reset(OffsetReset::Earliest).properties(settings)?.build()?;
    consumer.assign([TopicPartition::new(topic, 0)]);
    let (mut seen, mut bytes, mut before) = (0, 0, 0.0);
    while seen < warm_up + count {
        for record in &consumer.recv().await? {
            bytes += record.value.map_or(0, <[u8]>::len);
            seen += 1;
            if seen == warm_up {
                before = processor();
            }
        }
    }
    let result = (processor() - before) / count as f64;
    if bytes == 0 { Err("the records have no values".into()) } else { Ok(result) }
}

/// The 99th percentile of the time from sending to acknowledgement, in microseconds.
async fn pace(producer: &Producer, topic: &str, rate: u32, seconds: u32, size: usize) -> Outcome<f64> {
    let count = (rate * seconds) as usize;
    let values = Values::new();
    let mut in_flight: VecDeque<(Instant, Delivery)> = VecDeque::new();
    let mut latencies = Vec::with_capacity(count);
    let started = Instant::now();
    for number in 0..count {
        let due = started + Duration::from_secs(1) / rate * number as u32;
        // Like `rd_kafka_poll`: waits for acknowledgements or the deadline, then handles all that have arrived.
        while Instant::now() < due {
            tokio::select! {
                biased;
                collected = collect_latencies(&mut in_flight, &mut latencies) => collected?,
                () = sleep_until(due) => {}
            }
        }
        in_flight.push_back((Instant::now(), producer.send(&Record::to(topic).value(values.get(number, size))).await?));
    }
    while !in_flight.is_empty() {
        collect_latencies(&mut in_flight, &mut latencies).await?;
    }
    let later = &mut latencies[count / 2..];
    later.sort_unstable();
    Ok(later[later.len() * 99 / 100].as_nanos() as f64 / 1000.0)
}

/// Waits for at least one acknowledgement and handles all that have arrived. They arrive in order, because the records
/// go to one partition.
async fn collect_latencies(
    in_flight: &mut VecDeque<(Instant, Delivery)>,
    latencies: &mut Vec<Duration>,
) -> Outcome<()> {
    poll_fn(|cx| {
        let mut collected = Poll::Pending;
        while let Some((sent, delivery)) = in_flight.front_mut()
            && Pin::new(delivery).poll(cx)?.is_ready()
        {
            latencies.push(sent.elapsed());
            in_flight.pop_front();
            collected = Poll::Ready(Ok(()));
        }
        collected
    })
    .await
}

/// Record values: slices of one block of letters.
struct Values(Vec<u8>);

impl Values {
    fn new() -> Self {
        let mut state = 1_u32;
        let letter = |_| {
            state = state.wrapping_mul(1_103_515_245).wrapping_add(12345);
            b'a' + ((state >> 16) % 26) as u8
        };
        Self((0..BLOCK).map(letter).collect())
    }

    fn get(&self, number: usize, size: usize) -> &[u8] {
        &self.0[number * 37 % (BLOCK - size)..][..size]
    }
}

/// CPU time that this process has used, in nanoseconds.
fn processor() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
