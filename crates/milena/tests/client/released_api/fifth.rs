//! The API of commit 365c4c78. Its additions are all `#[doc(hidden)]`.

use milena_protocol::messages::list_offsets_request::ListOffsetsTopic;
use milena_protocol::messages::list_offsets_response::ListOffsetsTopicResponse;
use milena_protocol::messages::{ApiVersionsRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetCommitValue};
use milena_protocol::{Str, Uuid};

use super::pin::*;

// Milena extends these messages with tagged fields, which must stay out of the public structs.
struct_literals! {
    ApiVersionsRequest<'static> { client_software_name: Str<'static>, client_software_version: Str<'static>,
        cluster_id: Option<Str<'static>>, node_id: i32 }
    ListOffsetsRequest<'static> { replica_id: i32, isolation_level: i8, topics: Vec<ListOffsetsTopic<'static>>,
        timeout_ms: i32 }
    ListOffsetsResponse<'static> { throttle_time_ms: i32, topics: Vec<ListOffsetsTopicResponse<'static>> }
    OffsetCommitValue<'static> { offset: i64, leader_epoch: i32, metadata: Str<'static>, commit_timestamp: i64,
        expire_timestamp: i64, topic_id: Uuid }
}
