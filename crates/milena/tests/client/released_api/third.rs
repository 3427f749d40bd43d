//! The API that commit 5100c318 added. Its additions to `milena-client` and `milena-protocol` are all `#[doc(hidden)]`.

mod program;

use std::borrow::Cow;

use milena::testing::{Broker, Cluster, Options};
use milena_protocol::Uuid;
use milena_protocol::messages::create_topics_response::CreatableTopicResult;
use milena_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use milena_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use milena_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, CreateTopicsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse,
};
use milena_records::validate::{WalkSummary, walk_contents};
use milena_records::{Batch, Decompressor, Record, RecordError, layout};

use super::pin::*;

constants! {
    i64: layout::REGISTRY_PRODUCER_ID;
}

// Milena adds tagged fields to these messages, which must stay out of the public structs.
struct_literals! {
    BrokerHeartbeatRequest<'static> { broker_id: i32, broker_epoch: i64, current_metadata_offset: i64, want_fence: bool,
        want_shut_down: bool, offline_log_dirs: Cow<'static, [Uuid]>, cordoned_log_dirs: Option<Cow<'static, [Uuid]>> }
    BrokerHeartbeatResponse { throttle_time_ms: i32, error_code: i16, is_caught_up: bool, is_fenced: bool,
        should_shut_down: bool }
    CreateTopicsResponse<'static> { throttle_time_ms: i32, topics: Vec<CreatableTopicResult<'static>> }
    DescribeLogDirsRequest<'static> { topics: Option<Vec<DescribableLogDirTopic<'static>>> }
    DescribeLogDirsResponse<'static> { throttle_time_ms: i32, error_code: i16,
        results: Vec<DescribeLogDirsResult<'static>> }
}

fns! {
    walk_contents(a: &Batch<'_>, b: &mut Decompressor, c: &mut dyn FnMut(i32, &Record<'_>))
        -> Result<WalkSummary, RecordError>;
    Broker::schema_registry_url(a: &Broker) -> String;
    Cluster::schema_registry_url(a: &Cluster, b: i32) -> String;
    Options::schema_registry(a: Options) -> Options;
}
