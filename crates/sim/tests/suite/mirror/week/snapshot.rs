//! Reads everything that a cluster serves. No transaction may be open in it.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigResource, OffsetSpec};
use milena_client::{Admin, ConsumerRecords, Target, TopicPartition, check};
use milena_config::mirror::Origin;
use milena_operations::mirror::Report;
use milena_protocol::messages::OffsetForLeaderEpochRequest;
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_sim::Simulation;

use super::model::Id;
use crate::mirror::site::Site;
use crate::workload::{ClientKind, read_to_end};

/// By topic.
pub(super) type Snapshot = BTreeMap<String, Served>;

#[derive(Debug, Default)]
pub(super) struct Served {
    /// The committed records, by offset.
    pub(super) records: BTreeMap<i64, Id>,
    pub(super) configs: BTreeMap<String, String>,
    /// The offset of the topic's group.
    pub(super) committed: Option<i64>,
    pub(super) promotion_offset: Option<i64>,
    /// Whether the log starts there. It may then have forgotten a lower one with its old segments.
    pub(super) starts_at_promotion: bool,
}

impl Served {
    pub(super) fn has(&self, id: Id) -> bool {
        self.records.values().any(|served| *served == id)
    }

    pub(super) fn retention_ms(&self) -> Option<i64> {
        parse_retention(&self.configs["retention.ms"])
    }
}

pub(super) fn parse_retention(text: &str) -> Option<i64> {
    Some(text.parse().unwrap()).filter(|ms| *ms >= 0)
}

pub(super) fn read(sim: &mut Simulation, site: &Site) -> Snapshot {
    site.block_on(sim, async |clients| {
        let client = ClientKind::Milena.build(&clients);
        let admin = client.admin();
        let mut names = Vec::from_iter(admin.list_topics().await.unwrap().into_iter().map(|topic| topic.name));
        names.retain(|name| !name.starts_with("__"));
        names.sort();

        let mut snapshot = Snapshot::new();
        let resources = names.iter().map(ConfigResource::topic).collect();
        for (resource, entries) in admin.describe_configs(resources, false).await.unwrap() {
            let configs = entries.unwrap().into_iter().filter_map(|entry| Some((entry.name, entry.value?))).collect();
            let committed = admin.committed_offsets(&resource.name).await.unwrap().pop().map(|(_, it)| it.offset);
            snapshot.insert(resource.name, Served { configs, committed, ..Served::default() });
        }

        for (name, topic) in Report::read_metadata(&admin).await.unwrap().topics {
            // A transaction may be open in it for good, and a consumer would wait for its marker.
            if topic.halts().any(|(_, reason)| reason.contains("marker")) {
                names.retain(|readable| *readable != name);
            }
            if let Some(origin) = topic.origin.filter(|origin| origin.promotion.is_some()) {
                let served = snapshot.get_mut(&name).unwrap();
                served.promotion_offset = promotion_offset(&admin, &name, &origin).await;
                let mut starts = admin.list_offsets(vec![(TopicPartition::new(&*name, 0), OffsetSpec::Earliest)]).await;
                served.starts_at_promotion = starts.remove(0).1.unwrap().offset == served.promotion_offset;
            }
        }

        let mut add = |records: &ConsumerRecords| {
            for record in records {
                let header = record.headers.iter().next().and_then(|header| header.value).unwrap();
                let id = Id::from_be_bytes(header.try_into().unwrap());
                snapshot.get_mut(records.topic()).unwrap().records.insert(record.offset, id);
            }
        };
        read_to_end(&client, names.iter().map(|name| TopicPartition::new(&**name, 0)).collect(), &mut add).await;
        snapshot
    })
}

/// The end of the foreign epochs, as a consumer that has moved would ask for it.
async fn promotion_offset(admin: &Admin, topic: &str, origin: &Origin) -> Option<i64> {
    let leader_epoch = origin.foreign_epochs.end.0 - 1;
    let partitions = vec![OffsetForLeaderPartition { partition: 0, current_leader_epoch: -1, leader_epoch }];
    let topics = vec![OffsetForLeaderTopic { topic: topic.into(), partitions }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    let read = admin.client().call(Target::Leader(topic, 0), &request).read(|response| {
        let end = &response.topics[0].partitions[0];
        check(end.error_code, None).map(|()| end.end_offset)
    });
    Some(read.await.unwrap()).filter(|offset| *offset >= 0)
}
