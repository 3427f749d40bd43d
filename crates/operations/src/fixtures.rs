//! Made-up clusters, for the tests of this crate and of the commands.

use std::collections::BTreeMap;

use milena_client::admin::{
    BrokerDescription, PartitionDescription, QuorumDescription, QuorumReplica, TopicDescription, TopicPartition,
};
use milena_protocol::Uuid;

use crate::cluster_state::{ClusterState, Visibility};
use crate::recovery::{ReplicaCondition, Reports};

/// Combined nodes with ids from 1 and these lags in ms. Node 1 leads the dynamic quorum.
pub fn cluster(lags: &[i64]) -> ClusterState {
    let voters = (1..).zip(lags).map(|(id, lag)| QuorumReplica {
        id,
        directory_id: Uuid::random(|bytes| bytes.fill(7)),
        log_end_offset: 100 - lag / 1000,
        last_fetch: Some(100_000 - lag),
        last_caught_up: Some(100_000 - lag),
    });
    let quorum = QuorumDescription {
        leader: 1,
        leader_epoch: 1,
        high_watermark: 100,
        voters: voters.collect(),
        observers: Vec::new(),
        endpoints: BTreeMap::new(),
    };
    let broker = |id| BrokerDescription { id, host: String::new(), port: 0, rack: None, fenced: false };
    let brokers = quorum.voters.iter().map(|voter| broker(voter.id)).collect();
    ClusterState {
        id: "c".to_owned(),
        brokers,
        topics: Vec::new(),
        visibility: Visibility::Complete,
        quorum: Ok(quorum),
    }
}

/// The report of a condition of `t-0` on broker 2.
pub fn reports(kind: &str) -> Reports {
    let partition = TopicPartition::new("t", 0);
    let condition = ReplicaCondition { kind: kind.to_owned(), partition, broker: 2, detail: "why".to_owned() };
    Reports { conditions: vec![condition], ..Reports::default() }
}

/// A topic with one partition on brokers 1 and 2.
pub fn topic(name: &str, leader: Option<i32>, in_sync: &[i32]) -> TopicDescription {
    let partition = PartitionDescription {
        partition: 0,
        leader,
        leader_epoch: 0,
        replicas: vec![1, 2],
        in_sync: in_sync.to_vec(),
        offline: vec![],
        eligible_leaders: None,
        last_known_eligible: None,
    };
    TopicDescription { name: name.to_owned(), id: Default::default(), internal: false, partitions: vec![partition] }
}
