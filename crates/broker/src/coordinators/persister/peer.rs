//! Requests to the share coordinators on other brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use milena_coordinator::share::{ShareError, ShareState, StateBatch, StateOperation, StateResult};
use milena_coordinator::{convert_state_batches, partition_for};
use milena_peers::sender::{BrokerLink, RequestEntry};
use milena_protocol::messages::{
    delete_share_group_state_request as delete, initialize_share_group_state_request as initialize,
    read_share_group_state_request as read, read_share_group_state_summary_request as summary,
    write_share_group_state_request as write,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_rpc::RpcError;

use super::PendingOperation;

/// The connections to one broker. A request has one group and waits for a commit, so groups are spread over several.
const LANES: i32 = 16;

impl RequestEntry for PendingOperation {
    fn lane(&self) -> i32 {
        partition_for(&self.key.group, LANES)
    }

    /// A request has one group, one kind of operation and each partition once. Other entries stay for the next request.
    async fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        batch.extract_if(.., |entry| entry.is_abandoned()).for_each(Self::fail);
        let Some(first) = batch.first() else { return Ok(()) };
        let mut keys = BTreeSet::new();
        let fits = |it: &Self| {
            it.key.group == first.key.group && discriminant(&it.operation) == discriminant(&first.operation)
        };
        let is_sent: Vec<_> = batch.iter().map(|entry| keys.insert(&entry.key) && fits(entry)).collect();
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (entry, _) in batch.iter().zip(&is_sent).filter(|(_, is_sent)| **is_sent) {
            topics.entry(entry.key.topic).or_default().push((entry.key.partition, &entry.operation));
        }
        let mut results = call(first, &topics, link).await?;
        let mut is_sent = is_sent.into_iter();
        for entry in batch.extract_if(.., |_| is_sent.next() == Some(true)) {
            let missing =
                || Err(ShareError::new(ErrorCode::INVALID_REQUEST, "the share coordinator returned no result"));
            let result = results.remove(&(entry.key.topic, entry.key.partition));
            entry.complete(result.unwrap_or_else(missing));
        }
        Ok(())
    }

    fn fail(self) {
        self.complete(Err(ShareError::new(
            ErrorCode::COORDINATOR_NOT_AVAILABLE,
            "the share coordinator can't be reached",
        )));
    }
}

/// Sends operations with the group and kind of `first`.
async fn call(
    first: &PendingOperation,
    topics: &BTreeMap<Uuid, Vec<(i32, &StateOperation)>>,
    link: &mut BrokerLink,
) -> Result<BTreeMap<(Uuid, i32), StateResult>, RpcError> {
    let mut results = BTreeMap::new();
    // The five APIs differ in their types and in the fields of a partition.
    macro_rules! exchange {
        ($module:ident::{$request:ident, $topic:ident}, $version:literal,
         $operation:pat => { $($field:tt)* }, |$result:ident| { $($state:tt)* }) => {{
            let partition = |&(partition, operation): &(i32, &StateOperation)| {
                let $operation = operation else { unreachable!("a request has one kind of operation") };
                $module::PartitionData { partition, $($field)* }
            };
            let topics = topics.iter().map(|(&topic_id, operations)| {
                $module::$topic { topic_id, partitions: operations.iter().map(partition).collect() }
            });
            let request = $module::$request { group_id: (*first.key.group).into(), topics: topics.collect() };
            let response = link.call(&request, $version).await?;
            let decoded = response.decode()?;
            link.note_response(&decoded);
            for topic in decoded.results {
                for $result in topic.partitions {
                    let state = check($result.error_code, $result.error_message.as_deref())
                        .map(|()| ShareState { $($state)* ..Default::default() });
                    results.insert((topic.topic_id, $result.partition), state);
                }
            }
        }};
    }
    match first.operation {
        StateOperation::Initialize { .. } => exchange!(
            initialize::{InitializeShareGroupStateRequest, InitializeStateData}, 0,
            &StateOperation::Initialize { state_epoch, start_offset } => { state_epoch, start_offset }, |result| {}
        ),
        StateOperation::Read { .. } => exchange!(
            read::{ReadShareGroupStateRequest, ReadStateData}, 0,
            &StateOperation::Read { leader_epoch } => { leader_epoch },
            |result| {
                state_epoch: result.state_epoch,
                start_offset: result.start_offset,
                batches: convert_state_batches!(result.state_batches => StateBatch),
            }
        ),
        StateOperation::Write(_) => exchange!(
            write::{WriteShareGroupStateRequest, WriteStateData}, 1,
            StateOperation::Write(change) => {
                state_epoch: change.state_epoch,
                leader_epoch: change.leader_epoch,
                start_offset: change.start_offset,
                delivery_complete_count: change.delivery_complete_count,
                state_batches: convert_state_batches!(change.batches => write::StateBatch),
            },
            |result| {}
        ),
        StateOperation::Delete => exchange!(
            delete::{DeleteShareGroupStateRequest, DeleteStateData}, 0, StateOperation::Delete => {}, |result| {}
        ),
        StateOperation::Summary => exchange!(
            summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData}, 1,
            StateOperation::Summary => { leader_epoch: 0 },
            |result| {
                state_epoch: result.state_epoch,
                leader_epoch: result.leader_epoch,
                start_offset: result.start_offset,
                delivery_complete_count: result.delivery_complete_count,
            }
        ),
    }
    Ok(results)
}

fn check(code: i16, message: Option<&str>) -> Result<(), ShareError> {
    match ErrorCode(code) {
        ErrorCode::NONE => Ok(()),
        code => Err(message.map_or_else(|| code.into(), |message| ShareError::new(code, message.to_owned()))),
    }
}
