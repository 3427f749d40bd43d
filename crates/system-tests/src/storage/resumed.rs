//! Milena and Apache Kafka take turns on a log with a resume point, and each is killed.

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::poll;

use super::{TOPIC, create, now, produce};

const RECORDS: i32 = 1000;
/// Enough for a resume point.
const MIN_BYTES: u64 = 1 << 20;

pub(crate) fn run(options: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let mut server = options.clone().set("milena.log.flush.lag.ms", "1").start()?;
    create(&mut server.client()?, TOPIC, 1)?;
    let dir = server.data_dir().join(format!("{TOPIC}-0"));
    let size = || dir.join(format!("{:020}.log", 0)).metadata().map(|file| file.len());
    let mut last = 0;
    send(&server, last)?;
    while size()? < MIN_BYTES {
        last += 1;
        send(&server, last)?;
    }
    let point = dir.join("resume-point-checkpoint");
    poll("a resume point", || Ok(point.metadata().map_or(0, |file| file.len())), |len| *len > 0)?;
    let turns = [options.kind().clone(), Kind::Kafka(libs.to_owned()), options.kind().clone()];
    for (turn, kind) in turns.iter().enumerate() {
        server.kill()?;
        server.set_kind(kind.clone());
        server.start()?;
        send(&server, last).with_context(|| format!("a retry after kill {turn}"))?;
        ensure!(turn > 0 || scanned_bytes(&server)? < size()?, "the whole segment was scanned");
        last += 1;
        send(&server, last)?;
    }
    Ok(())
}

/// Sends an idempotent producer's batch with this number, and checks its offset.
fn send(server: &Server, number: i32) -> Result<()> {
    let base_sequence = number * RECORDS;
    let batch = Batch { producer_id: 77, producer_epoch: 0, base_sequence, ..Batch::of(RECORDS as usize, now()?) };
    let offset = produce(&mut server.client()?, 0, &batch.build())?;
    ensure!(offset == i64::from(base_sequence), "batch {number} is at offset {offset}");
    Ok(())
}

fn scanned_bytes(server: &Server) -> Result<u64> {
    let log = server.log();
    let line = log.lines().rfind(|line| line.contains("Recovered a log")).context("no log was recovered")?;
    let bytes = line.split(' ').find_map(|field| field.strip_prefix("bytes="));
    Ok(bytes.with_context(|| line.to_owned())?.parse()?)
}
