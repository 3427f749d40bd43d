//! Apache Kafka and Milena take turns on the same directories, and read and expire each other's remote segments.

use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use serde_json::Value;

use super::stores::{self, await_segments, with_server};
use super::topic::{EARLIEST_LOCAL, Topic};
use crate::storage::binary;
use crate::system;

pub(super) fn run(milena: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let temp = tempfile::tempdir()?;
    let store = temp.path();
    let kafka = Kind::Kafka(libs.to_owned());
    let options = stores::directory(Options::new(kafka.clone()), store, 1)?;
    with_server(options.set("transaction.state.log.num.partitions", "1"), |server| {
        let broker = server.addr().to_string();
        let command =
            |line: &str| system::output(Command::new(binary(milena)?).args(line.split(' ')).args(["-b", &broker]));
        let mut plain = Topic::create(server.addr(), "plain")?;
        let mut aborted = Topic::create(server.addr(), "aborted")?;
        plain.write(1)?;
        aborted.write(1)?;
        add_segments(&mut plain, &mut aborted, 1)?;
        let offsets: Value = serde_json::from_str(&command("offsets plain -o json")?)?;
        ensure!(offsets[0]["local_start"] == 150 && offsets[0]["remote_end"] == 150, "{offsets}");
        server.stop()?;

        start_as(server, milena.kind())?;
        plain.check(0)?;
        aborted.check(0)?;
        add_segments(&mut plain, &mut aborted, 2)?;
        command("log verify --topic aborted")?;
        plain.configure(&[("retention.bytes", "4500000")])?;
        await_segments(store, &plain.id, &[50, 100, 150, 200, 250])?;
        // If Kafka expires by size while it copies, it can delete one segment too many.
        plain.configure(&[("retention.bytes", "-1")])?;
        plain.delete_records(75)?;
        server.kill()?;

        start_as(server, &kafka)?;
        plain.check(75)?;
        aborted.check(0)?;
        add_segments(&mut plain, &mut aborted, 3)?;
        plain.configure(&[("retention.bytes", "4500000")])?;
        await_segments(store, &plain.id, &[200, 250, 300, 350, 400])?;
        server.stop()?;

        // Milena's snapshot of the metadata topic is out of date.
        start_as(server, milena.kind())?;
        plain.check(200)?;
        aborted.check(0)?;
        aborted.delete()?;
        await_segments(store, &aborted.id, &[])?;
        Ok(())
    })
}

/// Adds three remote segments to each topic. An abort marker is one segment after its records.
fn add_segments(plain: &mut Topic, aborted: &mut Topic, turn: i64) -> Result<()> {
    plain.write(15)?;
    let transaction = aborted.begin()?;
    aborted.write(5)?;
    aborted.abort(&transaction)?;
    aborted.write(9)?;
    plain.await_offset(EARLIEST_LOCAL, 150 * turn)?;
    aborted.await_offset(EARLIEST_LOCAL, 151 * turn)
}

fn start_as(server: &mut Server, kind: &Kind) -> Result<()> {
    server.set_kind(kind.clone());
    server.start()
}
