//! Committed offsets when the process is killed under load while their topic is compacted, and when the disk is full.

use std::sync::atomic::{AtomicU64, Ordering};

use milena_testkit::client::RawClient;
use milena_testkit::ready;
use serde_json::{Value, json};

use crate::common::TempDir;
use crate::common::child::Process;
use crate::common::requests::create_topic;
use crate::faults::kill_under_load;

const PARTITIONS: i32 = 50;
const COMMITTERS: usize = 4;
const NOT_COORDINATOR: i64 = 16;

/// Commits increasing offsets in its own group, each for all partitions at once.
struct Committer {
    group: String,
    sent: i64,
    acknowledged: i64,
}

impl Committer {
    fn new(number: usize) -> Self {
        Self { group: format!("group-{number}"), sent: 0, acknowledged: 0 }
    }

    /// Commits the next offset with `bytes` of metadata. Returns the error code, or `None` if the connection failed.
    fn commit(&mut self, client: &mut RawClient, bytes: usize) -> Option<i64> {
        self.sent += 1;
        let partition = |index: i32| json!({"partitionIndex": index, "committedOffset": self.sent, "committedMetadata": "x".repeat(bytes)});
        let topic = json!({"name": "t", "partitions": (0..PARTITIONS).map(partition).collect::<Vec<_>>()});
        let body = json!({"groupId": self.group, "generationIdOrMemberEpoch": -1, "memberId": "", "topics": [topic]});
        let response = client.call("OffsetCommit", 8, &body).ok()?;
        let errors = response["topics"][0]["partitions"].as_array().unwrap();
        let error = errors[0]["errorCode"].as_i64().unwrap();
        assert!(errors.iter().all(|response| response["errorCode"] == error), "{response}");
        if error == 0 {
            self.acknowledged = self.sent;
        }
        Some(error)
    }

    /// Commits until the connection fails.
    fn run(&mut self, client: &mut RawClient, total: &AtomicU64) {
        while self.commit(client, 1000).is_some() {
            total.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Asserts that all partitions have the same offset: the last one acknowledged, or one sent after it.
    fn check(&self, client: &mut RawClient) {
        let group = json!({"groupId": self.group, "topics": null});
        let body = json!({"groups": [group], "requireStable": false});
        ready::all_groups(client).unwrap();
        let response = client.call("OffsetFetch", 8, &body).unwrap()["groups"][0].take();
        assert_eq!(response["errorCode"], 0, "{response}");
        let mut offsets: Vec<_> = response["topics"].as_array().unwrap().iter().flat_map(offsets).collect();
        assert!(self.acknowledged == 0 || offsets.len() == PARTITIONS as usize, "{response}");
        offsets.dedup();
        let expected = self.acknowledged..=self.sent;
        assert!(
            offsets.is_empty() || offsets.len() == 1 && expected.contains(&offsets[0]),
            "{offsets:?} in place of {expected:?} in {}",
            self.group
        );
    }
}

fn offsets(topic: &Value) -> Vec<i64> {
    topic["partitions"].as_array().unwrap().iter().map(|one| one["committedOffset"].as_i64().unwrap()).collect()
}

/// Creates the offsets topic and configures continuous compaction.
fn prepare(client: &mut RawClient) {
    create_topic(client, "t", PARTITIONS, &[]);
    ready::all_groups(client).unwrap();
    let set = |(name, value): (&str, &str)| json!({"name": name, "configOperation": 0, "value": value});
    let topic = [("segment.bytes", "1048576"), ("min.cleanable.dirty.ratio", "0.01")].map(set);
    let resources = json!([
        {"resourceType": 2, "resourceName": "__consumer_offsets", "configs": topic},
        {"resourceType": 4, "resourceName": "", "configs": [set(("log.cleaner.backoff.ms", "1"))]},
    ]);
    let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": resources})).unwrap();
    assert!(response["responses"].as_array().unwrap().iter().all(|one| one["errorCode"] == 0), "{response}");
}

#[test]
fn no_commit_is_lost_or_torn_however_often_the_process_is_killed_while_commits_are_compacted() {
    let committers = |client: &mut RawClient| {
        prepare(client);
        (0..COMMITTERS).map(Committer::new).collect()
    };
    kill_under_load(300, committers, Committer::run, Committer::check);
}

/// Joins a new group and returns the error code.
fn join(client: &mut RawClient, group: &str) -> i64 {
    let join = json!({
        "groupId": group, "sessionTimeoutMs": 30_000, "rebalanceTimeoutMs": 30_000, "memberId": "",
        "protocolType": "consumer", "protocols": [{"name": "range", "metadata": ""}],
    });
    client.call("JoinGroup", 3, &join).unwrap()["errorCode"].as_i64().unwrap()
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_rejects_commits_and_new_groups_and_keeps_committed_offsets() {
    let dir = TempDir::with_prefix("milena-full-").unwrap();
    let process = Process::start_on_small_disk(dir.path(), 24);
    let mut client = process.client();
    prepare(&mut client);
    let mut committer = Committer::new(0);
    assert_eq!(committer.commit(&mut client, 10), Some(0));
    for round in 0..2 {
        let filler = process.inside(dir.path()).join("filler");
        // Write as much as fits.
        let _ = std::fs::write(&filler, vec![1; 24 << 20]);
        for bytes in [1000, 10, 0] {
            // Commits succeed until they have filled the space that the segment already has.
            let mut errors = std::iter::repeat_with(|| committer.commit(&mut client, bytes).unwrap());
            let rejected = errors.find(|error| *error != 0).unwrap();
            assert_eq!(rejected, NOT_COORDINATOR, "round {round}");
        }
        committer.sent = committer.acknowledged;
        committer.check(&mut client);
        // The group's record may still fit in the last page of its partition.
        assert!([0, NOT_COORDINATOR].contains(&join(&mut client, &format!("full-{round}"))), "round {round}");
        std::fs::remove_file(&filler).unwrap();
        assert_eq!(committer.commit(&mut client, 1000).unwrap(), 0, "round {round}");
        committer.check(&mut client);
        assert_eq!(join(&mut client, &format!("space-{round}")), 0);
    }
}
