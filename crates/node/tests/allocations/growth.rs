//! Clients that have left must leak no memory. Live bytes are counted exactly, so a short run is enough.

use anyhow::ensure;
use milena_testkit::batch::{Batch, Codec};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wait::{wait_for, wait_until};
use serde_json::{Value, json};
use stats_alloc::Region;

use crate::common::Node;
use crate::common::requests::{await_completion, create_topic, delete_topic};
use crate::{MEMORY, TIME, alone};

/// Application lifecycles for warm-up. The group coordinator remembers the last 256 changes of topics, two for each life,
/// so memory rightly grows until then.
const WARM_UP: usize = 130;
/// The measured ones. A pool's further thread and a timer's first run each keep some KB for good, whenever they come.
/// With this many lives, those are a small part of the limit.
const LIVES: usize = 300;
/// Maximum average growth per lifecycle, in bytes. Each adds records to internal topics, which have index entries.
/// Its partitions also stay listed as active until a periodic task, which does not run here, forgets them.
const MAX_BYTES: isize = 256;

/// Sends a request that must succeed.
fn send(client: &mut RawClient, api: &str, version: i16, body: &Value) -> Value {
    let response = client.call(api, version, body).unwrap();
    assert_eq!(response["errorCode"].as_i64().unwrap_or(0), 0, "{api}: {response}");
    response
}

/// A producer with a transactional id fills a partition of the topic in one transaction.
fn produce(client: &mut RawClient, topic: &str) {
    send(client, "FindCoordinator", 3, &json!({"key": topic, "keyType": 1}));
    let body = json!({"transactionalId": "x", "transactionTimeoutMs": 60000, "producerId": -1, "producerEpoch": -1});
    let producer = send(client, "InitProducerId", 4, &body);
    let (id, epoch) = (producer["producerId"].as_i64().unwrap(), producer["producerEpoch"].as_i64().unwrap());
    for sequence in (0..).step_by(10).take(20) {
        let batch = Batch {
            producer_id: id,
            producer_epoch: epoch as i16,
            base_sequence: sequence,
            attributes: 0x10,
            ..Batch::of(10, TIME).with(Codec::Lz4)
        };
        let response = Produce::new(topic, 0, &batch.build()).set("transactionalId", "x").call(client, 12).unwrap();
        assert_eq!(response["errorCode"], 0, "{response}");
    }
    let end = json!({"transactionalId": "x", "producerId": id, "producerEpoch": epoch, "committed": true});
    send(client, "EndTxn", 5, &end);
    await_completion(client, "x");
}

/// A member of a new group reads the topic in a fetch session, commits and leaves. The group is then deleted.
fn consume(client: &mut RawClient, topic: &str, session_is_closed: bool) {
    send(client, "FindCoordinator", 3, &json!({"key": topic, "keyType": 0}));
    let mut join = json!({
        "groupId": topic, "sessionTimeoutMs": 30_000, "rebalanceTimeoutMs": 30_000, "memberId": "",
        "protocolType": "consumer", "protocols": [{"name": "range", "metadata": ""}],
    });
    let member = client.call("JoinGroup", 5, &join).unwrap()["memberId"].take();
    join["memberId"] = member.clone();
    let generation = send(client, "JoinGroup", 5, &join)["generationId"].take();
    let sync = json!({"groupId": topic, "generationId": generation, "memberId": member, "assignments": [{"memberId": member, "assignment": ""}]});
    send(client, "SyncGroup", 3, &sync);
    send(client, "Heartbeat", 3, &json!({"groupId": topic, "generationId": generation, "memberId": member}));
    let mut fetch = Fetch::each(topic, 0..3, 0).set("isolationLevel", 1).set("sessionEpoch", 0).body();
    let session = send(client, "Fetch", 12, &fetch)["sessionId"].take();
    if session_is_closed {
        fetch = json!({"maxWaitMs": 0, "minBytes": 0, "maxBytes": 1 << 20, "sessionId": session, "sessionEpoch": -1, "topics": []});
        send(client, "Fetch", 12, &fetch);
    }
    let committed = json!([{"partitionIndex": 0, "committedOffset": 201, "committedMetadata": "done"}]);
    let commit = json!({"groupId": topic, "generationIdOrMemberEpoch": generation, "memberId": member, "topics": [{"name": topic, "partitions": committed}]});
    send(client, "OffsetCommit", 8, &commit);
    send(client, "LeaveGroup", 3, &json!({"groupId": topic, "members": [{"memberId": member}]}));
    let deleted = client.call("DeleteGroups", 2, &json!({"groupsNames": [topic]})).unwrap();
    assert_eq!(deleted["results"][0]["errorCode"], 0, "{deleted}");
}

/// One application lifecycle: creates a topic, produces, consumes in a group, and deletes group and topic.
fn live(node: &Node, number: usize) {
    let mut client = node.client();
    send(&mut client, "ApiVersions", 3, &json!({"clientSoftwareName": "c", "clientSoftwareVersion": "1"}));
    let topic = format!("topic-{number}");
    create_topic(&mut client, &topic, 3, &[]);
    send(&mut client, "Metadata", 12, &json!({"topics": [{"name": topic}]}));
    produce(&mut client, &topic);
    consume(&mut node.client(), &topic, number.is_multiple_of(2));
    delete_topic(&mut client, &topic);
}

/// Deleted partitions stay in memory until the maintenance thread has removed their files.
fn wait_for_deletions(node: &Node) {
    let names = || std::fs::read_dir(node.data_dir()).unwrap().map(|entry| entry.unwrap().file_name());
    wait_until("the removal of deleted topics", || !names().any(|name| name.to_string_lossy().starts_with("topic-")));
}

#[test]
fn applications_that_come_and_go_leave_nothing_in_memory() {
    let _alone = alone();
    let node = Node::start_with(&[
        "log.segment.delete.delay.ms=0",
        "max.incremental.fetch.session.cache.slots=10",
        "min.incremental.fetch.session.eviction.ms=0",
        "offsets.topic.num.partitions=2",
        "transaction.state.log.num.partitions=2",
        "group.initial.rebalance.delay.ms=0",
    ]);
    ready::all_groups(&mut node.client()).unwrap();
    ready::all_transactions(&mut node.client()).unwrap();
    let mut number = 0;
    let mut lives = |count| {
        for _ in 0..count {
            live(&node, number);
            number += 1;
        }
        wait_for_deletions(&node);
    };
    lives(WARM_UP);
    let region = Region::new(MEMORY);
    lives(LIVES);

    // A background task holds up to 12 KB while it runs. A leak would stay.
    wait_for("the release of the memory", || {
        let change = region.change();
        let grown = change.bytes_allocated as isize - change.bytes_deallocated as isize;
        let objects = change.allocations as isize - change.deallocations as isize;
        ensure!(grown < MAX_BYTES * LIVES as isize, "{grown} bytes in {objects} objects after {LIVES} lives");
        Ok(())
    })
    .unwrap();
}
