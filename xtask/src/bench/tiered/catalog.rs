//! Milena's memory and start time with many remote segments. Only their records in the metadata topic exist.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use milena_system_tests::tiered::stores::{self, METADATA_TOPIC};
use milena_system_tests::tiered::topic::{LAST_TIERED, Topic};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::requests::create_topic;
use milena_testkit::server::{Options, Server};
use milena_testkit::wire;

use super::{Bench, now_ms, pid};
use crate::bench::milena;
use crate::bench::rounds::summary;

const TOPIC: &str = "segments";
const SEGMENTS_PER_BATCH: i64 = 1000;

pub(super) fn run(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let options = Options::new(milena(bench.args)?).production(0, &[]).dir(dir);
    let options = stores::directory(options, &dir.join("store"), 1)?;
    let server = &mut options.set("rlmm.config.remote.log.metadata.topic.num.partitions", "1").start()?;
    create_topic(&mut server.client()?, TOPIC, 1, &[("remote.storage.enable", "true")])?;
    let mut topic = Topic::open(server.addr(), TOPIC)?;
    let mut metadata = Topic::open(server.addr(), METADATA_TOPIC)?;
    let batch = Batch::of(SEGMENTS_PER_BATCH as usize, now_ms()?);
    // Each segment has one offset, and all have leader epoch 0.
    (0..=bench.scaled(100)).try_for_each(|_| topic.produce(&batch, None).map(drop))?;
    let mut count = 0;
    for batches in [10, 100] {
        while count < bench.scaled(batches) as i64 * SEGMENTS_PER_BATCH {
            metadata.produce(&finished_copies(&topic, count)?, None)?;
            count += SEGMENTS_PER_BATCH;
        }
        topic.await_offset(LAST_TIERED, count - 1)?;
        let mut peak = peak_mib(server)?;
        let starts = bench.rounds(|_| {
            server.stop()?;
            let started = Instant::now();
            server.start()?;
            topic.await_offset(LAST_TIERED, count - 1)?;
            peak = peak.max(peak_mib(server)?);
            Ok(started.elapsed().as_secs_f64())
        })?;
        println!("{count} remote segments: a start takes {} s, with a peak of {peak} MiB", summary(starts.into_iter()));
    }
    Ok(())
}

/// A `RemoteLogSegmentMetadataRecord` and its update for each segment from offset `first` on.
fn finished_copies(topic: &Topic, first: i64) -> Result<Batch> {
    let topic_id = wire::from_base64(&(topic.id.replace('-', "+").replace('_', "/") + "=="))?;
    let partition = [&[TOPIC.len() as u8 + 1], TOPIC.as_bytes(), &topic_id, &[0; 5]].concat();
    let broker = &1_i32.to_be_bytes();
    let size = &(1_i32 << 30).to_be_bytes();
    let time = &now_ms()?.to_be_bytes();
    let values = (first..first + SEGMENTS_PER_BATCH).flat_map(|offset| {
        let offset = &offset.to_be_bytes();
        let id = &[&partition[..], time, offset, &[0]].concat()[..];
        let epochs = &[&[2, 0, 0, 0, 0][..], offset, &[0]].concat();
        // The last bytes are null custom metadata, the state and no tagged fields.
        let started = [&[1, 0, 0], id, offset, offset, broker, time, time, epochs, size, &[0, 0, 0]].concat();
        let finished = [&[1, 1, 0], id, broker, time, &[0, 1, 0]].concat();
        [started, finished]
    });
    let record = |(delta, value)| Record { key: None, value: Some(value), ..Record::text(delta, 0, "", "") };
    Ok(Batch::new(now_ms()?, (0..).zip(values).map(record).collect()))
}

fn peak_mib(server: &Server) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", pid(server)?))?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).context("no VmHWM")?;
    Ok(kib.parse::<u64>()? / 1024)
}
