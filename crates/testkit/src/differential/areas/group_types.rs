//! Share groups, Streams groups, and group ids that another type holds. A case's outcome is the list of its responses.

mod share;
mod streams;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::differential::context::Context;
use crate::ready;
use crate::wait::poll;

/// The requests of a case about the group `$g` and the topic `$t`, which has two partitions. A string that starts with
/// `$` gets the case's prefix.
struct Script<'c, 's> {
    cx: &'c mut Context<'s>,
    outcome: Vec<Value>,
}

pub(super) fn run(cx: &mut Context<'_>, id: &[&str]) -> Result<Option<Value>> {
    cx.coordinated()?;
    let mut script = Script { cx, outcome: Vec::new() };
    script.cx.create("t", 2, &[])?;
    let delays = [
        "consumer.assignment.interval.ms",
        "share.assignment.interval.ms",
        "streams.assignment.interval.ms",
        "streams.initial.rebalance.delay.ms",
    ];
    script.configure(&delays.map(|name| (name, "0")))?;
    match id {
        ["name", holder, state] => script.name_clash(holder, *state == "empty"),
        ["consumer", "commits"] => script.consumer_commits(),
        ["share", "invalid"] => script.share_invalid(),
        ["share", "members"] => script.share_members(),
        ["share", "offsets"] => script.share_offsets(),
        ["streams", "invalid"] => script.streams_invalid(),
        ["streams", "members"] => script.streams_members(),
        ["streams", "static"] => script.streams_static(),
        ["streams", "statuses"] => script.streams_statuses(),
        ["streams", "commits"] => script.streams_commits(),
        ["streams", "topology", shape] => script.streams_topology(shape),
        _ => return Ok(None),
    }?;
    Ok(Some(script.outcome.into()))
}

/// `body` with the fields of `changes`.
fn with(mut body: Value, changes: Value) -> Value {
    for (key, value) in changes.as_object().into_iter().flatten() {
        body[key] = value.clone();
    }
    body
}

/// Drops null fields and free text, and sorts lists of objects.
fn condense(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|key, value| !value.is_null() && !["throttleTimeMs", "statusDetail"].contains(&key.as_str()));
            fields.values_mut().for_each(condense);
        }
        Value::Array(items) => {
            items.iter_mut().for_each(condense);
            items.sort_by_key(ToString::to_string);
        }
        _ => {}
    }
}

impl Script<'_, '_> {
    fn call(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let body = body.to_string().replace("\"$", &format!("\"{}", self.cx.name("")));
        self.cx.call(api, version, serde_json::from_str(&body)?)
    }

    fn send(&mut self, api: &str, version: i16, body: Value) -> Result<Value> {
        self.send_until(api, version, body, |_| true)
    }

    /// Repeats a read until its response is final, and adds that one to the outcome.
    fn send_until(&mut self, api: &str, version: i16, body: Value, is_final: impl Fn(&Value) -> bool) -> Result<Value> {
        let response = poll(api, || self.call(api, version, &body), is_final)?;
        let mut normal = self.cx.names.normal(&response);
        condense(&mut normal);
        self.outcome.push(json!({api: normal}));
        Ok(response)
    }

    fn configure(&mut self, configs: &[(&str, &str)]) -> Result<()> {
        let configs: Vec<_> = configs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let resource = json!({"resourceType": 32, "resourceName": "$g", "configs": configs});
        let response = self.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]}))?;
        ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
        self.cx.catch_up()
    }

    fn add_partition(&mut self) -> Result<()> {
        let topics = json!([{"name": "$t", "count": 3, "assignments": null}]);
        self.call("CreatePartitions", 3, &json!({"topics": topics, "timeoutMs": 30_000}))?;
        self.cx.catch_up()
    }

    /// Adds the group's entry in ListGroups to the outcome.
    fn list(&mut self, filter: Value) -> Result<()> {
        let is_loaded = |response: &Value| response["errorCode"] == 0;
        let response = poll("ListGroups", || self.cx.call("ListGroups", 5, filter.clone()), is_loaded)?;
        let own = response["groups"].as_array().into_iter().flatten().find(|it| it["groupId"] == self.cx.name("g"));
        self.outcome.push(json!({"ListGroups": own.map(|group| self.cx.names.normal(group))}));
        Ok(())
    }

    fn consumer(&mut self, member: &str, epoch: i32, topic: &str) -> Result<Value> {
        let body = json!({
            "groupId": "$g", "memberId": member, "memberEpoch": epoch, "rebalanceTimeoutMs": 60_000,
            "subscribedTopicNames": [topic], "topicPartitions": (epoch == 0).then(|| json!([])),
        });
        self.send("ConsumerGroupHeartbeat", 1, body)
    }

    fn commit(&mut self, version: i16, member: &str, epoch: i32, partitions: &[i32]) -> Result<Value> {
        self.send("OffsetCommit", version, commit_body(member, epoch, partitions))
    }

    /// Sends the requests of all types to a group of one type.
    fn name_clash(&mut self, holder: &str, is_empty: bool) -> Result<()> {
        for epoch in [0, -1].into_iter().take(1 + usize::from(is_empty)) {
            match holder {
                "consumer" => self.consumer("m", epoch, "$absent"),
                "share" => self.share("m", epoch, json!({"subscribedTopicNames": ["$absent"]})),
                "streams" => self.streams("m", epoch, json!({})),
                _ => self.commit(9, "", -1, &[0]),
            }?;
        }
        for api in ["ConsumerGroupDescribe", "ShareGroupDescribe", "StreamsGroupDescribe"] {
            self.send(api, 1, json!({"groupIds": ["$g"]}))?;
        }
        self.send("DescribeGroups", 6, json!({"groups": ["$g"]}))?;
        self.commit(9, "", -1, &[0])?;
        let topics = json!([{"name": "$t", "partitions": [{"partitionIndex": 1}]}]);
        self.send("OffsetDelete", 0, json!({"groupId": "$g", "topics": topics}))?;
        for api in ["AlterShareGroupOffsets", "DeleteShareGroupOffsets"] {
            self.send(api, 0, json!({"groupId": "$g"}))?;
        }
        self.share("x", 0, json!({"subscribedTopicNames": ["$absent"]}))?;
        self.streams("x", 0, json!({}))?;
        self.consumer("x", 0, "$absent")?;
        self.send("OffsetFetch", 9, json!({"groups": [{"groupId": "$g", "topics": null}]}))?;
        self.list(json!({}))
    }

    fn consumer_commits(&mut self) -> Result<()> {
        self.consumer("a", 0, "$t")?;
        self.add_partition()?;
        self.consumer("a", 2, "$t")?;
        self.stale_commits()?;
        // All partitions are now pending revocation.
        self.consumer("a", 3, "$absent")?;
        self.commit(9, "a", 2, &[0]).map(drop)
    }

    /// Member `a` has had partition 0 since epoch 2, and partition 2 since its current epoch 3.
    fn stale_commits(&mut self) -> Result<()> {
        let id = self.cx.name("x");
        self.cx.transactional(&id)?;
        let init = json!({"transactionalId": id, "transactionTimeoutMs": 60_000});
        let producer = ready::producer(self.cx.client()?, 4, &init)?;
        let producer = json!({"transactionalId": id, "producerId": producer["producerId"]});
        for (epoch, partitions) in [(3, &[0, 2][..]), (4, &[0]), (2, &[0]), (2, &[0, 2]), (1, &[0])] {
            self.commit(9, "a", epoch, partitions)?;
            self.send("TxnOffsetCommit", 5, with(commit_body("a", epoch, partitions), producer.clone()))?;
        }
        let mut by_id = with(commit_body("a", 1, &[]), producer.clone());
        by_id["topics"] = json!([{"topicId": self.cx.id(&self.cx.name("t"))?, "partitions": [{}]}]);
        self.send("TxnOffsetCommit", 6, by_id)?;
        self.call("EndTxn", 5, &producer)?;
        self.commit(8, "a", 3, &[0])?;
        self.commit(9, "unknown", 3, &[0])?;
        for (member, epoch) in [("a", 3), ("a", 2), ("unknown", 3)] {
            let group = json!({"groupId": "$g", "memberId": member, "memberEpoch": epoch, "topics": null});
            self.send("OffsetFetch", 9, json!({"groups": [group]}))?;
        }
        Ok(())
    }
}

/// A commit whose offset tells it from the others.
fn commit_body(member: &str, epoch: i32, partitions: &[i32]) -> Value {
    let offset = 100 * partitions.len() as i32 + epoch;
    let partitions: Vec<_> =
        partitions.iter().map(|it| json!({"partitionIndex": it, "committedOffset": offset})).collect();
    let topics = json!([{"name": "$t", "partitions": partitions}]);
    json!({"groupId": "$g", "memberId": member, "generationIdOrMemberEpoch": epoch, "topics": topics})
}
