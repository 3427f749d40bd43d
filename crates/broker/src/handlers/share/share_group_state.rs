//! The share coordinator's APIs, which need ClusterAction: InitializeShareGroupState, ReadShareGroupState,
//! WriteShareGroupState, DeleteShareGroupState and ReadShareGroupStateSummary. v1 of the write and of the summary:
//! delivery complete count (KIP-1226).

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Access, Api, Cost, Handler, ListenerKind, RequestError, ResponseBudget, YieldBudget, frame};
use milena_coordinator::convert_state_batches;
use milena_coordinator::share::{ShareError, ShareKey, ShareState, StateBatch, StateOperation, StateResult};
use milena_protocol::messages::{
    self, delete_share_group_state_response as delete, initialize_share_group_state_response as initialize,
    read_share_group_state_response as read, read_share_group_state_summary_response as summary,
    write_share_group_state_response as write,
};
use milena_protocol::{ApiKey, Uuid};

use crate::coordinators::Coordinators;

/// Limit on the operations of a request that wait for their commits together.
const MAX_CONCURRENT: usize = 500;

/// Defines an API from its types, the operation for a requested partition, and the response's fields for a state.
macro_rules! state_api {
    ($name:ident: $key:ident, $versions:expr, $request:ident, $module:ident::{$response:ident, $topic:ident},
     |$data:ident| $operation:expr, |$state:pat_param| { $($field:ident: $value:expr,)* }) => {
        #[allow(clippy::needless_update, reason = "some results have further fields")]
        pub(in crate::handlers) const $name: Api<Arc<Coordinators>> = Api::new(
            ApiKey::$key,
            $versions,
            ListenerKind::Broker,
            Access::Cluster(Operation::ClusterAction),
            Cost::Size, Handler::Later(|request, coordinators| Box::pin(async move {
                let call = request.call();
                let messages::$request { group_id, mut topics } = call.request()?;
                // Kafka returns no result at all for these requests.
                let has_empty_topic = topics.iter().any(|topic| topic.partitions.is_empty());
                if group_id.is_empty() || (has_empty_topic && call.header.key != ApiKey::INITIALIZE_SHARE_GROUP_STATE) {
                    topics.clear();
                }
                let mut operations = topics.iter().flat_map(|topic| {
                    topic.partitions.iter().map(|$data| (topic.topic_id, $data.partition, $operation))
                });
                let mut results = apply_all(&coordinators, ResponseBudget::new(call.session), &group_id, &mut operations).await?.into_iter();
                let result = |(partition, result): (i32, StateResult)| match result {
                    Ok($state) => $module::PartitionResult { partition, $($field: $value,)* ..Default::default() },
                    Err(ShareError { code, message }) => {
                        let (error_code, error_message) = (code.0, Some(message));
                        $module::PartitionResult { partition, error_code, error_message, ..Default::default() }
                    }
                };
                let results = topics.iter().filter(|topic| !topic.partitions.is_empty()).map(|topic| {
                    let partitions = topic.partitions.iter().map(|data| data.partition).zip(&mut results);
                    $module::$topic { topic_id: topic.topic_id, partitions: partitions.map(result).collect() }
                });
                frame(|out| call.respond(out, &$module::$response { results: results.collect() }))
            })),
        );
    };
}

state_api! {
    INITIALIZE: INITIALIZE_SHARE_GROUP_STATE, 0..=0, InitializeShareGroupStateRequest,
    initialize::{InitializeShareGroupStateResponse, InitializeStateResult},
    |data| StateOperation::Initialize { state_epoch: data.state_epoch, start_offset: data.start_offset },
    |_| {}
}

state_api! {
    READ: READ_SHARE_GROUP_STATE, 0..=0, ReadShareGroupStateRequest,
    read::{ReadShareGroupStateResponse, ReadStateResult},
    |data| StateOperation::Read { leader_epoch: data.leader_epoch },
    |state| {
        state_epoch: state.state_epoch,
        start_offset: state.start_offset,
        state_batches: convert_state_batches!(state.batches => read::StateBatch),
    }
}

state_api! {
    WRITE: WRITE_SHARE_GROUP_STATE, 0..=1, WriteShareGroupStateRequest,
    write::{WriteShareGroupStateResponse, WriteStateResult},
    |data| StateOperation::Write(ShareState {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch,
        start_offset: data.start_offset,
        delivery_complete_count: data.delivery_complete_count,
        batches: convert_state_batches!(data.state_batches => StateBatch),
    }),
    |_| {}
}

state_api! {
    DELETE: DELETE_SHARE_GROUP_STATE, 0..=0, DeleteShareGroupStateRequest,
    delete::{DeleteShareGroupStateResponse, DeleteStateResult},
    |data| StateOperation::Delete,
    |_| {}
}

state_api! {
    READ_SUMMARY: READ_SHARE_GROUP_STATE_SUMMARY, 0..=1, ReadShareGroupStateSummaryRequest,
    summary::{ReadShareGroupStateSummaryResponse, ReadStateSummaryResult},
    |data| StateOperation::Summary,
    |state| {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.delivery_complete_count,
    }
}

/// Returns the results in the order of the operations.
async fn apply_all(
    coordinators: &Coordinators,
    mut size: ResponseBudget,
    group: &str,
    operations: &mut dyn Iterator<Item = (Uuid, i32, StateOperation)>,
) -> Result<Vec<StateResult>, RequestError> {
    let (group, mut results) = (Arc::<str>::from(group), Vec::new());
    let mut turn = YieldBudget::default();
    loop {
        let mut responses = Vec::new();
        for (topic, partition, operation) in (&mut *operations).take(MAX_CONCURRENT) {
            turn.tick().await;
            size.take_with_name(1, &group)?;
            let key = ShareKey { group: Arc::clone(&group), topic, partition };
            responses.push(coordinators.persister().apply_locally(&key, &operation));
        }
        if responses.is_empty() {
            return Ok(results);
        }
        for response in responses {
            let result = response.get().await;
            size.take(result.as_ref().map_or(0, |state| size_of_val(&state.batches[..])))?;
            results.push(result);
        }
    }
}
