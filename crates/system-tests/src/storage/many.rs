//! Startup with ten thousand partitions. After a clean shutdown no log is scanned. After a kill every non-empty log is
//! recovered and reported, most of them at DEBUG.

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::wait_for;

use super::{TOPIC, create, now, produce};

const TOPICS: i32 = 50;
/// Partitions per topic. Only one topic gets records.
const PARTITIONS: i32 = 200;

pub(crate) fn starts(options: &Options) -> Result<()> {
    let options = options.clone().log_levels("info,milena_replica::storage::open=debug");
    let mut server = options.set("num.recovery.threads.per.data.dir", "4").start()?;
    let mut client = server.client()?;
    for name in (1..TOPICS).map(|number| format!("empty-{number}")).chain([TOPIC.to_owned()]) {
        create(&mut client, &name, PARTITIONS)?;
    }
    append(&server, 0)?;
    server.stop()?;
    let summary = start(&mut server)?;
    ensure!(summary == "10000 partitions, stopped in order last time; 0 checked, 0 bytes cut", "{summary}");
    append(&server, 1)?;
    server.kill()?;
    let summary = start(&mut server)?;
    ensure!(
        summary.starts_with("10000 partitions, not stopped in order") && summary.ends_with(" 0 bytes cut"),
        "{summary}"
    );
    let recovered =
        server.log().lines().filter(|line| line.contains("/10000 completed") && line.contains(TOPIC)).count();
    ensure!(recovered == PARTITIONS as usize, "{recovered} non-empty logs are reported as recovered");
    append(&server, 2)?;
    Ok(())
}

/// Appends one record to each partition of the topic and checks its offset.
fn append(server: &Server, expected: i64) -> Result<()> {
    let (mut client, batch) = (server.client()?, Batch::of(1, now()?).build());
    for partition in 0..PARTITIONS {
        let offset = produce(&mut client, partition, &batch)?;
        ensure!(offset == expected, "partition {partition} continues at {offset} instead of {expected}");
    }
    Ok(())
}

/// Restarts the server and returns its recovery summary, which is logged shortly after its first response.
fn start(server: &mut Server) -> Result<String> {
    let before = server.log().len();
    server.start()?;
    wait_for("the recovery summary", || {
        let log = server.log();
        let line = log[before..].split_inclusive('\n').find(|line| line.ends_with(" bytes cut\n"));
        Ok(line.context("it is not logged")?.trim_start_matches("milena: ").trim_end().to_owned())
    })
}
