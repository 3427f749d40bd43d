//! Fixtures for the tools of share and Streams groups. Raw heartbeats give the members fixed ids.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::requests::Produce;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use milena_testkit::{ready, requests};
use serde_json::{Value, json};

/// Members outlive a run without heartbeats, and get their assignments without delay.
const SETTINGS: [(&str, &str); 14] = [
    ("group.consumer.session.timeout.ms", "3600000"),
    ("group.consumer.max.session.timeout.ms", "3600000"),
    ("group.share.session.timeout.ms", "3600000"),
    ("group.share.max.session.timeout.ms", "3600000"),
    ("group.share.heartbeat.interval.ms", "100"),
    ("group.share.min.heartbeat.interval.ms", "100"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.streams.session.timeout.ms", "3600000"),
    ("group.streams.max.session.timeout.ms", "3600000"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    (
        "group.streams.topology.description.plugin.class",
        "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
    ),
    ("offsets.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

const TOPIC: &str = "lines";
const MEMBER: &str = "a-member-with-a-long-id";

pub(super) fn configure(options: Options) -> Options {
    SETTINGS.into_iter().fold(options, |options, (key, value)| options.set(key, value))
}

/// Checks the resets in which Milena's tools deliberately differ from Kafka's.
pub(super) fn check_resets_keep_data(options: &Options, binary: &Path) -> Result<()> {
    let server = configure(options.clone()).start()?;
    prepare(&server)?;
    let leave = json!({"groupId": "busy", "memberId": MEMBER, "memberEpoch": -1});
    succeed(&mut server.client()?, ("ShareGroupHeartbeat", 1), &leave, "")?;
    let at = format!("--bootstrap-server={}", server.addr());
    let run = |line: &str| crate::system::output(Command::new(binary).args(line.split(' ')).arg(&at));
    let state = || anyhow::Ok([run("kafka-topics --list")?, run("kafka-share-groups --describe --group busy")?]);
    let before = state()?;
    for reset in [
        "kafka-share-groups --group busy --all-topics --to-current",
        "kafka-streams-groups --group idle --input-topic old-custom --to-earliest --delete-all-internal-topics",
        "kafka-streams-groups --group idle --all-input-topics --to-earliest --delete-internal-topic lines",
    ] {
        run(&format!("{reset} --reset-offsets --execute"))?;
        let after = state()?;
        ensure!(after == before, "{reset} has changed {before:?} to {after:?}");
    }
    check_application_reset(run)
}

/// A rejected reset and a dry run change nothing, and `--force` works on a Streams group.
fn check_application_reset(run: impl Fn(&str) -> Result<String>) -> Result<()> {
    let reset = |rest: &str| run(&format!("kafka-streams-application-reset --application-id {rest}"));
    let state = || {
        let groups = ["--describe --group idle", "--describe --group app --members"];
        let [offsets, members] = groups.map(|action| run(&format!("kafka-streams-groups {action}")));
        anyhow::Ok([run("kafka-topics --list")?, offsets?, members?])
    };
    let before = state()?;
    for (rejected, cause) in [
        ("app", "is still active"),
        ("idle --input-topics lines --internal-topics idle-custom", "Invalid topic"),
        ("idle --internal-topics ,", "Invalid topic"),
    ] {
        let result = reset(rejected);
        ensure!(result.as_ref().is_err_and(|error| error.to_string().contains(cause)), "{rejected}: {result:?}");
    }
    reset("app --input-topics lines --force --dry-run")?;
    let after = state()?;
    ensure!(after == before, "{before:?} has changed to {after:?}");
    reset("app --input-topics lines --force")?;
    poll("the deletion", || run("kafka-topics --list"), |topics| !topics.contains("app-counts-changelog")).map(drop)
}

/// Creates the topic `lines` with three records in the first of two partitions, the share group `busy` and the Streams
/// group `app` with one member each, and the empty Streams groups `idle` and `old`.
pub(super) fn prepare(server: &Server) -> Result<()> {
    let client = &mut server.client()?;
    create_topic(client, TOPIC)?;
    let produce = Produce::new(TOPIC, 0, &Batch::of(3, 1_700_000_000_000).build()).body();
    succeed(client, ("Produce", 9), &produce, "/responses/0/partitionResponses/0")?;
    ready::group_coordinator(client, "busy")?;
    let heartbeat = json!({"groupId": "busy", "memberId": MEMBER, "memberEpoch": 0, "subscribedTopicNames": [TOPIC]});
    join(client, "ShareGroupHeartbeat", heartbeat, "/assignment/topicPartitions/0/partitions/1")?;
    for group in ["app", "idle", "old"] {
        join_streams_group(client, group)?;
        if group != "app" {
            let leave = json!({"groupId": group, "memberId": MEMBER, "memberEpoch": -1});
            succeed(client, ("StreamsGroupHeartbeat", 1), &leave, "")?;
        }
    }
    describe_topology(client, "app")
}

/// Sends a request, and checks that the error code under the JSON pointer `at` is 0.
fn succeed(client: &mut RawClient, (api, version): (&str, i16), body: &Value, at: &str) -> Result<Value> {
    let response = client.call(api, version, body)?;
    ensure!(response.pointer(at).is_some_and(|part| part["errorCode"] == 0), "{api}: {response}");
    Ok(response)
}

fn create_topic(client: &mut RawClient, name: &str) -> Result<()> {
    requests::create_topic(client, name, 2, &[("retention.ms", "-1")])?;
    ready::leader(client, name, 0..2)
}

/// Heartbeats until a response has the JSON pointer `assigned`. Returns the member epoch.
fn join(client: &mut RawClient, api: &str, mut body: Value, assigned: &str) -> Result<Value> {
    let heartbeat = || {
        let response = succeed(client, (api, 1), &body, "")?;
        body = json!({"groupId": body["groupId"], "memberId": MEMBER, "memberEpoch": response["memberEpoch"]});
        Ok(response)
    };
    Ok(poll("an assignment", heartbeat, |response| response.pointer(assigned).is_some())?["memberEpoch"].take())
}

/// Joins a Streams group, and waits for tasks of every subtopology. Returns the member epoch.
pub(super) fn join_with_topology(client: &mut RawClient, group: &str, subtopologies: &[Value]) -> Result<Value> {
    let heartbeat = json!({
        "groupId": group, "memberId": MEMBER, "memberEpoch": 0, "rebalanceTimeoutMs": 3_600_000, "processId": "process",
        "topology": {"epoch": 0, "subtopologies": subtopologies}, "activeTasks": [], "standbyTasks": [], "warmupTasks": [],
    });
    join(client, "StreamsGroupHeartbeat", heartbeat, &format!("/activeTasks/{}", subtopologies.len() - 1))
}

/// Joins with two subtopologies and commits offsets. One changelog has a name that Kafka Streams would not choose.
fn join_streams_group(client: &mut RawClient, group: &str) -> Result<()> {
    let internal = ["words-repartition", "counts-changelog", "custom"].map(|name| format!("{group}-{name}"));
    internal.iter().try_for_each(|topic| create_topic(client, topic))?;
    let [repartition, changelog, custom] = &internal;
    let subtopologies = [
        json!({"subtopologyId": "0", "sourceTopics": [TOPIC], "repartitionSinkTopics": [repartition]}),
        json!({
            "subtopologyId": "1", "repartitionSourceTopics": [{"name": repartition}],
            "stateChangelogTopics": [{"name": changelog}, {"name": custom}],
        }),
    ];
    let epoch = join_with_topology(client, group, &subtopologies)?;
    let at = |partition: i32, offset: i64| json!({"partitionIndex": partition, "committedOffset": offset});
    let topics =
        json!([{"name": TOPIC, "partitions": [at(0, 1), at(1, 0)]}, {"name": repartition, "partitions": [at(0, 0)]}]);
    let commit = json!({"groupId": group, "memberId": MEMBER, "generationIdOrMemberEpoch": epoch, "topics": topics});
    succeed(client, ("OffsetCommit", 9), &commit, "/topics/0/partitions/0").map(drop)
}

fn describe_topology(client: &mut RawClient, group: &str) -> Result<()> {
    let nodes = json!([
        {"name": "read", "nodeType": 1, "sourceTopics": [TOPIC, "extra"], "successors": ["write", "count"]},
        {"name": "count", "nodeType": 2, "stores": ["counts"], "successors": ["write", "route"]},
        {"name": "write", "nodeType": 3, "sinkTopic": "out"},
        {"name": "route", "nodeType": 3},
    ]);
    let store = json!({
        "source": {"name": "load", "nodeType": 1, "sourceTopics": ["table"], "successors": ["keep"]},
        "processor": {"name": "keep", "nodeType": 2, "stores": ["global"]},
    });
    let description = json!({"subtopologies": [{"subtopologyId": "0", "nodes": nodes}], "globalStores": [store]});
    let body = json!({"groupId": group, "memberId": MEMBER, "topologyEpoch": 0, "topologyDescription": description});
    succeed(client, ("StreamsGroupTopologyDescriptionUpdate", 0), &body, "").map(drop)
}
