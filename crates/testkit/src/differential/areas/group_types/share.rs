//! The members and offsets of share groups.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Script, with};
use crate::wait::poll;

fn heartbeat(member: &str, epoch: i32) -> Value {
    json!({"groupId": "$g", "memberId": member, "memberEpoch": epoch, "subscribedTopicNames": (epoch == 0).then_some(["$t"])})
}

impl Script<'_, '_> {
    pub(super) fn share(&mut self, member: &str, epoch: i32, changes: Value) -> Result<Value> {
        self.send("ShareGroupHeartbeat", 1, with(heartbeat(member, epoch), changes))
    }

    /// Waits for the share coordinator of each partition, whose first use can take longer than Kafka retries.
    fn await_share_coordinator(&mut self) -> Result<()> {
        let (group, topic) = (self.cx.name("g"), self.cx.id(&self.cx.name("t"))?);
        for partition in 0..2 {
            let find = json!({"keyType": 2, "coordinatorKeys": [format!("{group}:{topic}:{partition}")]});
            poll(
                "FindCoordinator",
                || self.cx.call("FindCoordinator", 6, find.clone()),
                |it| it["coordinators"][0]["errorCode"] == 0,
            )?;
            let read =
                json!({"groupId": group, "topics": [{"topicId": topic, "partitions": [{"partition": partition}]}]});
            let is_loaded = |response: &Value| response["results"][0]["partitions"][0]["errorCode"] == 0;
            poll(
                "ReadShareGroupStateSummary",
                || self.cx.call("ReadShareGroupStateSummary", 1, read.clone()),
                is_loaded,
            )?;
        }
        Ok(())
    }

    /// Describes all offsets, once there are `count`.
    fn share_offsets_of(&mut self, count: usize) -> Result<Value> {
        let has_all = |it: &Value| it["groups"][0]["topics"][0]["partitions"].as_array().map_or(0, Vec::len) == count;
        self.send_until("DescribeShareGroupOffsets", 1, json!({"groups": [{"groupId": "$g", "topics": null}]}), has_all)
    }

    pub(super) fn share_invalid(&mut self) -> Result<()> {
        for changes in [
            json!({"memberId": " "}),
            json!({"memberId": "m".repeat(37)}),
            json!({"groupId": ""}),
            json!({"rackId": ""}),
            json!({"subscribedTopicNames": []}),
            json!({"subscribedTopicNames": null}),
            json!({"memberEpoch": -2}),
            json!({"memberEpoch": -1}),
            json!({"memberEpoch": 1}),
        ] {
            self.share("a", 0, changes)?;
        }
        self.send("ShareGroupDescribe", 1, json!({"groupIds": ["$g", ""]}))?;
        self.send("AlterShareGroupOffsets", 0, json!({"groupId": ""}))?;
        self.send("DeleteShareGroupOffsets", 0, json!({"groupId": "$g"}))?;
        self.share_offsets_of(0).map(drop)
    }

    pub(super) fn share_members(&mut self) -> Result<()> {
        self.await_share_coordinator()?;
        self.configure(&[("share.heartbeat.interval.ms", "7000")])?;
        self.share("a", 0, json!({"rackId": "r"}))?;
        self.share_offsets_of(2)?;
        for (member, epoch) in [("a", 2), ("a", 3), ("a", 2), ("a", 1), ("a", 4), ("a", 0), ("b", 3), ("b", -1)] {
            self.share(member, epoch, json!({}))?;
        }
        self.add_partition()?;
        self.share("a", 3, json!({}))?;
        self.share_offsets_of(3)?;
        self.share("a", 4, json!({}))?;
        self.share("a", 5, json!({"subscribedTopicNames": []}))?;
        self.share("b", 0, json!({}))?;
        self.send("ShareGroupDescribe", 1, json!({"groupIds": ["$g"], "includeAuthorizedOperations": true}))?;
        self.cx.delete(&self.cx.name("t"))?;
        self.cx.catch_up()?;
        self.share_offsets_of(0)?;
        self.share("b", 7, json!({}))?;
        for member in ["a", "b"] {
            self.share(member, -1, json!({}))?;
            self.send("DeleteGroups", 3, json!({"groupsNames": ["$g"]}))?;
        }
        Ok(())
    }

    pub(super) fn share_offsets(&mut self) -> Result<()> {
        self.await_share_coordinator()?;
        self.cx.six(&self.cx.name("t"), 0)?;
        let topics =
            |partitions: Value| ["$t", "$absent"].map(|name| json!({"topicName": name, "partitions": partitions}));
        let describe = json!({"groups": [{"groupId": "$g", "topics": topics(json!([0, 1]))}]});
        let delete = json!({"groupId": "$g", "topics": [{"topicName": "$t"}, {"topicName": "$absent"}]});
        for (offset, api, version, body) in
            [(2, "DeleteShareGroupOffsets", 0, delete), (9, "DeleteGroups", 3, json!({"groupsNames": ["$g"]}))]
        {
            let partitions = json!([{"partitionIndex": 0, "startOffset": offset}, {"partitionIndex": 9}]);
            self.send("AlterShareGroupOffsets", 0, json!({"groupId": "$g", "topics": topics(partitions)}))?;
            self.share_offsets_of(1)?;
            self.send("ShareGroupDescribe", 1, json!({"groupIds": ["$g"]}))?;
            for describe_version in [0, 1] {
                self.send("DescribeShareGroupOffsets", describe_version, describe.clone())?;
                self.send(api, version, body.clone())?;
            }
        }
        Ok(())
    }
}
