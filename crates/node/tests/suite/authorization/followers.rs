//! What a broker that is no super user may ask its leader.

use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::mirrors::call;
use super::{Secured, login};
use crate::common::requests::create_topic;

#[test]
fn cluster_action_is_enough_to_ask_how_far_a_log_is_compacted() {
    const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let (_node, server) = Secured::start(&[]);
    create_topic(&mut server.admin(), "t", 1, &[]);

    for (acls, include_compaction, expected) in [
        ("ClusterAction,Cluster", true, ErrorCode::NONE),
        ("ClusterAction,Cluster", false, DENIED),
        ("Describe,Cluster", true, DENIED),
    ] {
        server.grant(acls);
        let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: "t".into(), partitions }];
        let request = ListOffsetsRequest { replica_id: 2, topics, include_compaction, ..Default::default() };
        assert_eq!(call(&mut login(server.broker, "alice"), &request), expected, "{acls}");
    }
}
