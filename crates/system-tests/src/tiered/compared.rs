//! Scenarios recorded from Apache Kafka. Milena must reach each state, and respond alike in it.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Stored;
use milena_testkit::client::RawClient;
use milena_testkit::recording::{Entry, Recording};
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::poll;
use milena_testkit::{oracle, ports, ready};
use serde_json::{Value, json};

use super::metric_names;
use super::stores::{self, await_segments, with_server};
use super::topic::{EARLIEST, EARLIEST_LOCAL, FIRST_TIMESTAMP, LAST_TIERED, Topic, fetch, records};

const RECORDING: Recording = Recording {
    path: "crates/system-tests/data/recorded/tiered.txt",
    command: "cargo xtask test --only tiered/compared-recording",
};
/// The id of the last case, which lists the names of the metrics.
const METRICS: &str = "metrics";
const GROUP: &str = "workers";

/// One server, and the responses observed on it.
struct Side<'a> {
    broker: SocketAddr,
    store: &'a Path,
    observed: Vec<Entry>,
}

pub(super) fn replay(milena: &Options) -> Result<usize> {
    let (mut observed, metrics) = observe(milena.clone())?;
    let ids = observed.iter().map(|(id, _)| id.as_str()).chain([METRICS]);
    let recorded = RECORDING.outcomes(ids)?.pop().unwrap_or_default();
    // Milena has further metrics.
    let shared: Vec<_> = recorded.lines().filter(|name| metrics.iter().any(|ours| ours == name)).collect();
    observed.push((METRICS.to_owned(), shared.join("\n")));
    RECORDING.compare(&observed)
}

pub(super) fn check_recording(_: &Options) -> Result<usize> {
    let (mut observed, metrics) = observe(Options::new(Kind::Kafka(oracle::jars()?)))?;
    observed.push((METRICS.to_owned(), metrics.join("\n")));
    RECORDING.check(&observed)
}

/// Returns the responses and the names of the metrics.
fn observe(options: Options) -> Result<(Vec<Entry>, Vec<String>)> {
    let store = tempfile::tempdir()?;
    let metrics_port = ports::free();
    let options = stores::directory(metric_names::expose(options, metrics_port), store.path(), 1)?
        .set("transaction.state.log.num.partitions", "1")
        .set("share.coordinator.state.topic.num.partitions", "1");
    with_server(options, |server| {
        let mut side = Side { broker: server.addr(), store: store.path(), observed: Vec::new() };
        side.retention()?;
        side.transactions()?;
        side.share_group()?;
        side.deleted_records()?;
        side.switches()?;
        Ok((side.observed, metric_names::read(server.kind(), metrics_port)?))
    })
}

impl Side<'_> {
    fn retention(&mut self) -> Result<()> {
        let topic = &mut Topic::create(self.broker, "retention")?;
        topic.configure(&[("local.retention.bytes", "1500000")])?;
        self.await_copy_round("first")?;
        self.list_offsets(topic, "empty")?;
        topic.write(2)?;
        self.list_offsets(topic, "nothing copied")?;
        topic.write(24)?;
        topic.await_offset(LAST_TIERED, 249)?;
        topic.await_offset(EARLIEST_LOCAL, 150)?;
        self.list_offsets(topic, "overlapping tiers")?;
        self.fetch(topic, &[0, 49, 50, 75, 149, 150, 255])?;
        topic.check(0)?;

        topic.configure(&[("retention.bytes", "3500000")])?;
        await_segments(self.store, &topic.id, &[50, 100, 150, 200])?;
        self.list_offsets(topic, "partly expired")?;
        self.fetch(topic, &[49, 50])?;
        topic.configure(&[("local.retention.ms", "1000")])?;
        topic.await_offset(EARLIEST_LOCAL, 260)?;
        self.list_offsets_for(topic, "nothing local", &[-1, -2, -4, -5, -6, FIRST_TIMESTAMP + 255])?;
        topic.check(50)?;
        topic.configure(&[("retention.ms", "1000")])?;
        await_segments(self.store, &topic.id, &[])?;
        self.list_offsets(topic, "all expired")
    }

    /// One abort marker is in a later remote segment, and one in the local log.
    fn transactions(&mut self) -> Result<()> {
        let topic = &mut Topic::create(self.broker, "transactions")?;
        topic.write(6)?;
        let early = topic.begin()?;
        let committed = topic.begin()?;
        topic.write(8)?;
        topic.await_offset(EARLIEST_LOCAL, 50)?;
        self.await_copy_round("second")?;
        self.list_offsets(topic, "an open transaction")?;
        topic.abort(&early)?;
        topic.commit(&committed)?;
        let late = topic.begin()?;
        topic.write(9)?;
        topic.abort(&late)?;
        topic.await_offset(EARLIEST_LOCAL, 252)?;
        self.fetch(topic, &[0, 65, 160, 165])?;
        [0, 65, 70, 165].into_iter().try_for_each(|offset| topic.check_reads(offset))
    }

    fn share_group(&mut self) -> Result<()> {
        let client = &mut RawClient::connect(self.broker)?;
        let configs = json!([
            {"name": "share.auto.offset.reset", "value": "earliest"},
            {"name": "share.isolation.level", "value": "read_committed"},
        ]);
        let group = json!({"resourceType": 32, "resourceName": GROUP, "configs": configs});
        client.call("IncrementalAlterConfigs", 1, &json!({"resources": [group]}))?;
        let topic = &mut Topic::create(self.broker, "shared")?;
        topic.write(2)?;
        let transaction = topic.begin()?;
        topic.write(5)?;
        topic.abort(&transaction)?;
        topic.write(8)?;
        topic.await_offset(EARLIEST_LOCAL, 151)?;
        ready::share_coordinator(client, GROUP, &topic.name)?;
        let topics = json!([{"topicId": topic.id, "partitions": [{"stateEpoch": 1, "startOffset": -1}]}]);
        client.call("InitializeShareGroupState", 0, &json!({"groupId": GROUP, "topics": topics}))?;
        let mut delivered = share_fetch(client, topic, 160)?;
        // A client skips the marker.
        delivered.retain(|offset| *offset != 80);
        let expected = (0..20).chain(30..80).chain(81..=160);
        ensure!(delivered.iter().copied().eq(expected), "the share group received {delivered:?}");
        Ok(())
    }

    fn deleted_records(&mut self) -> Result<()> {
        let topic = &mut Topic::create(self.broker, "truncated")?;
        topic.write(16)?;
        topic.await_offset(EARLIEST_LOCAL, 150)?;
        topic.delete_records(72)?;
        await_segments(self.store, &topic.id, &[50, 100])?;
        self.list_offsets(topic, "a start inside a remote segment")?;
        self.fetch(topic, &[0, 71, 72])?;
        topic.check(72)?;
        topic.delete_records(155)?;
        await_segments(self.store, &topic.id, &[])?;
        self.list_offsets(topic, "a start inside the local log")
    }

    /// Pauses, resumes, disables, enables and deletes a topic.
    fn switches(&mut self) -> Result<()> {
        let topic = &mut Topic::create(self.broker, "switches")?;
        topic.write(11)?;
        topic.await_offset(EARLIEST_LOCAL, 100)?;
        topic.configure(&[("remote.log.copy.disable", "true"), ("local.retention.bytes", "-2")])?;
        self.await_copy_round("third")?;
        topic.write(10)?;
        self.await_copy_round("fourth")?;
        self.list_offsets(topic, "paused")?;
        await_segments(self.store, &topic.id, &[0, 50])?;
        topic.check(0)?;
        topic.configure(&[("remote.log.copy.disable", "false"), ("local.retention.bytes", "1")])?;
        topic.await_offset(EARLIEST_LOCAL, 200)?;
        self.list_offsets(topic, "resumed")?;

        topic.configure(&[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")])?;
        await_segments(self.store, &topic.id, &[])?;
        topic.await_offset(EARLIEST, 200)?;
        self.list_offsets(topic, "disabled")?;
        self.fetch(topic, &[199, 200])?;
        topic.configure(&[("remote.storage.enable", "true")])?;
        topic.write(5)?;
        topic.await_offset(EARLIEST_LOCAL, 250)?;
        self.list_offsets(topic, "enabled again")?;
        topic.check(200)?;
        topic.delete()?;
        await_segments(self.store, &topic.id, &[])
    }

    /// Tiers a new topic. By then the broker has applied earlier configs, and has had time for a copy that must not happen.
    fn await_copy_round(&self, name: &str) -> Result<()> {
        let mut topic = Topic::create(self.broker, name)?;
        topic.write(6)?;
        topic.await_offset(EARLIEST_LOCAL, 50)
    }

    fn list_offsets(&mut self, topic: &Topic, state: &str) -> Result<()> {
        self.list_offsets_for(topic, state, &[-1, -2, -3, -4, -5, -6])?;
        self.list_offsets_for(topic, state, &[0, 75, 175, 1000].map(|offset| FIRST_TIMESTAMP + offset))
    }

    fn list_offsets_for(&mut self, topic: &Topic, state: &str, timestamps: &[i64]) -> Result<()> {
        for timestamp in timestamps {
            let response = topic.list_offset(*timestamp)?;
            self.observed.push((format!("{state}, ListOffsets {timestamp}"), response.to_string()));
        }
        Ok(())
    }

    /// A server may choose where a response ends, so only its first batch counts.
    fn fetch(&mut self, topic: &Topic, offsets: &[i64]) -> Result<()> {
        for offset in offsets {
            let mut response = fetch(&mut topic.client()?, &topic.name, 0, *offset)?;
            response["records"] = Stored::split(&records(&response)?)?.first().map(Stored::base_offset).into();
            if let Some(aborted) = response["abortedTransactions"].as_array_mut() {
                aborted.retain(|abort| abort["firstOffset"].as_i64() <= Some(*offset));
                // The writers of the metadata topic also take producer ids.
                aborted.iter_mut().for_each(|abort| *abort = abort["firstOffset"].take());
            }
            self.observed.push((format!("{}, Fetch {offset}", topic.name), response.to_string()));
        }
        Ok(())
    }
}

/// The offsets that one member acquires and receives, up to `last`.
fn share_fetch(client: &mut RawClient, topic: &Topic, last: i64) -> Result<Vec<i64>> {
    let mut delivered = Vec::new();
    let mut epochs = 0..;
    let next = || {
        let body = json!({
            "groupId": GROUP, "memberId": "member", "shareSessionEpoch": epochs.next(), "maxWaitMs": 100, "minBytes": 1,
            "maxBytes": 1 << 20, "maxRecords": 500, "batchSize": 500,
            "topics": [{"topicId": topic.id, "partitions": [{"partitionIndex": 0}]}],
        });
        let response = client.call("ShareFetch", 2, &body)?;
        ensure!(response["errorCode"] == 0, "{response}");
        let partition = &response["responses"][0]["partitions"][0];
        let acquired = partition["acquiredRecords"].as_array().cloned().unwrap_or_default();
        let holds = |range: &Value, at| (range["firstOffset"].as_i64()..=range["lastOffset"].as_i64()).contains(&at);
        for batch in Stored::split(&records(partition)?)? {
            let offsets = batch.base_offset()..=batch.base_offset() + i64::from(batch.last_offset_delta());
            delivered.extend(offsets.filter(|offset| acquired.iter().any(|range| holds(range, Some(*offset)))));
        }
        Ok(delivered.clone())
    };
    poll("the last record", next, |delivered| delivered.contains(&last)).context("the share group")
}
