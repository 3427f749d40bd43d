//! The members and topologies of Streams groups.

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{Script, with};

/// A heartbeat's field with these subtopologies, which are numbered from 0.
fn topology(epoch: i32, subtopologies: &[Value]) -> Value {
    let numbered = (0..).zip(subtopologies).map(|(id, it)| with(it.clone(), json!({"subtopologyId": format!("{id}")})));
    json!({"topology": {"epoch": epoch, "subtopologies": numbered.collect::<Vec<_>>()}})
}

/// A subtopology that reads `$t`.
fn reader(changes: Value) -> Value {
    with(json!({"sourceTopics": ["$t"]}), changes)
}

/// A heartbeat's fields with these tasks of subtopology 0.
fn owned(active: &[i32], standby: &[i32]) -> Value {
    let tasks =
        |all: &[i32]| if all.is_empty() { json!([]) } else { json!([{"subtopologyId": "0", "partitions": all}]) };
    json!({"activeTasks": tasks(active), "standbyTasks": tasks(standby), "warmupTasks": []})
}

/// The topologies by name. `$u` has three partitions.
fn subtopologies(shape: &str) -> Result<Vec<Value>> {
    let writer = |source: &str, sink: &str| json!({"sourceTopics": [source], "repartitionSinkTopics": [sink]});
    let log = json!({"name": "$log", "topicConfigs": [{"key": "cleanup.policy", "value": "compact"}]});
    let counter = |size: i32| json!({"repartitionSourceTopics": [{"name": "$r", "partitions": size}], "stateChangelogTopics": [log]});
    let join =
        json!({"sourceTopics": ["$u"], "copartitionGroups": [{"sourceTopics": [0], "repartitionSourceTopics": [0]}]});
    Ok(match shape {
        "count" => vec![counter(0), writer("$t", "$r")],
        "fixed" => vec![writer("$t", "$r"), counter(4)],
        "join" => vec![writer("$t", "$r"), with(counter(0), join)],
        "join-fixed" => vec![writer("$t", "$r"), with(counter(4), join)],
        "join-sources" => vec![json!({"sourceTopics": ["$t", "$u"], "copartitionGroups": [{"sourceTopics": [0, 1]}]})],
        "join-internal" => {
            let groups = json!([{"repartitionSourceTopics": [0, 1]}]);
            let join =
                json!({"repartitionSourceTopics": [{"name": "$r"}, {"name": "$log"}], "copartitionGroups": groups});
            vec![writer("$t", "$r"), writer("$u", "$log"), join]
        }
        "writers" => [vec![counter(0)], vec![writer("$u", "$r"); 10], vec![writer("$t", "$r")]].concat(),
        "wrong-size" => vec![reader(json!({"stateChangelogTopics": [{"name": "$u"}]}))],
        "no-source" => vec![writer("$absent", "$r"), counter(0)],
        "no-writer" => vec![counter(0)],
        "no-input" => vec![json!({})],
        "cycle" => vec![with(counter(0), json!({"repartitionSinkTopics": ["$r"]}))],
        _ => bail!("unknown topology {shape}"),
    })
}

impl Script<'_, '_> {
    pub(super) fn streams(&mut self, member: &str, epoch: i32, changes: Value) -> Result<Value> {
        let mut body = json!({"groupId": "$g", "memberId": member, "memberEpoch": epoch});
        if epoch == 0 {
            let own = json!({"rebalanceTimeoutMs": 60_000, "processId": member});
            body = [own, owned(&[], &[]), topology(0, &[reader(json!({}))])].into_iter().fold(body, with);
        }
        self.send("StreamsGroupHeartbeat", 1, with(body, changes))
    }

    fn describe_streams(&mut self) -> Result<()> {
        self.send("StreamsGroupDescribe", 1, json!({"groupIds": ["$g"], "includeTopologyDescription": true})).map(drop)
    }

    pub(super) fn streams_invalid(&mut self) -> Result<()> {
        let invalid = |changes| topology(0, &[reader(changes)]);
        for (epoch, changes) in [
            (0, json!({"groupId": ""})),
            (0, json!({"instanceId": " "})),
            (0, json!({"rebalanceTimeoutMs": -1})),
            (0, json!({"topology": null})),
            (0, json!({"activeTasks": null, "standbyTasks": null, "warmupTasks": null})),
            (0, owned(&[0], &[])),
            (0, invalid(json!({"sourceTopicRegex": ["t.*"]}))),
            (0, invalid(json!({"sourceTopics": ["__consumer_offsets"]}))),
            (0, invalid(json!({"repartitionSinkTopics": ["a b"]}))),
            (0, invalid(json!({"stateChangelogTopics": [{"name": "$log", "partitions": 2}]}))),
            (1, json!({})),
            (-1, json!({})),
            // The group exists from here on.
            (0, json!({})),
            (-2, json!({})),
            (-3, json!({})),
            (3, json!({})),
            (1, json!({})),
            (2, json!({"memberId": "b"})),
            (2, json!({"activeTasks": []})),
            (2, owned(&[2], &[])),
            (2, json!({"taskOffsets": [{}, {}]})),
            (2, invalid(json!({}))),
            (0, invalid(json!({"sourceTopics": ["$other"]}))),
            (0, topology(1, &[reader(json!({}))])),
        ] {
            self.streams("a", epoch, changes)?;
        }
        self.describe_streams()
    }

    /// A task moves to a second member and back, and changes between active and standby.
    pub(super) fn streams_members(&mut self) -> Result<()> {
        self.cx.create("log", 2, &[])?;
        self.configure(&[("streams.num.standby.replicas", "1"), ("streams.heartbeat.interval.ms", "7000")])?;
        let stateful = topology(0, &[reader(json!({"stateChangelogTopics": [{"name": "$log"}]}))]);
        for member in ["a", "b"] {
            self.streams(member, 0, with(stateful.clone(), json!({"userEndpoint": {"host": member, "port": 80}})))?;
        }
        let offsets = json!([{"subtopologyId": "0", "partition": 1, "offset": 5}]);
        self.streams("a", 2, json!({"taskOffsets": offsets, "taskEndOffsets": offsets}))?;
        self.streams("b", 3, json!({"endpointInformationEpoch": 2}))?;
        self.describe_streams()?;
        for tasks in [owned(&[0], &[1]), owned(&[0], &[1]), owned(&[0, 1], &[]), json!({})] {
            self.streams("a", 2, tasks)?;
        }
        for (member, epoch) in [("b", 3), ("b", -1), ("a", 3), ("a", -1)] {
            self.send("DeleteGroups", 3, json!({"groupsNames": ["$g"]}))?;
            self.streams(member, epoch, json!({}))?;
            self.list(json!({"typesFilter": ["Streams"]}))?;
        }
        self.describe_streams()?;
        self.send("DeleteGroups", 3, json!({"groupsNames": ["$g"]})).map(drop)
    }

    pub(super) fn streams_static(&mut self) -> Result<()> {
        for (member, epoch) in
            [("a", 0), ("b", 0), ("b", 2), ("a", -2), ("a", 2), ("b", 0), ("a", -1), ("b", -1), ("b", 2)]
        {
            self.streams(member, epoch, json!({"instanceId": "i", "processId": "p"}))?;
            self.list(json!({}))?;
        }
        self.describe_streams()
    }

    pub(super) fn streams_statuses(&mut self) -> Result<()> {
        self.configure(&[
            ("streams.initial.rebalance.delay.ms", "600000"),
            ("streams.rack.aware.assignment.tags", "zone"),
        ])?;
        self.streams("a", 0, topology(1, &[reader(json!({}))]))?;
        self.streams("b", 0, json!({"clientTags": [{"key": "zone", "value": "1"}], "rackId": "r"}))?;
        self.describe_streams()?;
        self.streams("b", -1, json!({"shutdownApplication": true}))?;
        self.send("StreamsGroupHeartbeat", 0, json!({"groupId": "$g", "memberId": "a", "memberEpoch": 1}))?;
        self.streams("a", -1, json!({}))?;
        self.streams("a", 0, json!({})).map(drop)
    }

    pub(super) fn streams_commits(&mut self) -> Result<()> {
        self.streams("a", 0, json!({}))?;
        self.add_partition()?;
        self.streams("a", 2, json!({}))?;
        self.stale_commits()
    }

    pub(super) fn streams_topology(&mut self, shape: &str) -> Result<()> {
        const MISSING_INTERNAL_TOPICS: i64 = 3;
        self.cx.create("u", 3, &[])?;
        self.cx.catch_up()?;
        let joined = self.streams("a", 0, topology(0, &subtopologies(shape)?))?;
        self.list(json!({"statesFilter": ["not_ready"]}))?;
        if joined["status"][0]["statusCode"] == MISSING_INTERNAL_TOPICS {
            self.cx.learn_id(&self.cx.name("log"))?;
            self.cx.catch_up()?;
            self.streams("a", 2, json!({}))?;
            let resource = json!({"resourceType": 2, "resourceName": "$log", "configurationKeys": ["cleanup.policy"]});
            self.send("DescribeConfigs", 4, json!({"resources": [resource]}))?;
        }
        self.describe_streams()
    }
}
