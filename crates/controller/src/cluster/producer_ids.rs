//! Blocks of producer ids, which brokers hand out one by one.

use milena_protocol::ErrorCode;
use milena_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse, ProducerIdsRecord};
use milena_types::{BrokerEpoch, BrokerId};

use crate::view::{Records, View};

/// Number of ids in a block.
const BLOCK_LENGTH: i32 = 1000;

/// Handles an AllocateProducerIds request. Fails with UNKNOWN_SERVER_ERROR when the ids are exhausted.
pub(crate) fn allocate_producer_ids(
    view: View<'_>,
    request: &AllocateProducerIdsRequest,
) -> Result<(Records, AllocateProducerIdsResponse), ErrorCode> {
    let AllocateProducerIdsRequest { broker_id, broker_epoch } = *request;
    view.broker(BrokerId(broker_id), BrokerEpoch(broker_epoch))?;

    let producer_id_start = view.image.next_producer_id();
    let next_producer_id = producer_id_start.checked_add(BLOCK_LENGTH.into()).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    let response =
        AllocateProducerIdsResponse { producer_id_start, producer_id_len: BLOCK_LENGTH, ..Default::default() };
    Ok((vec![ProducerIdsRecord { broker_id, broker_epoch, next_producer_id }.into()], response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestNode;

    fn allocate(
        node: &TestNode,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<(Records, AllocateProducerIdsResponse), ErrorCode> {
        allocate_producer_ids(node.view(), &AllocateProducerIdsRequest { broker_id, broker_epoch })
    }

    #[test]
    fn every_block_begins_where_the_last_one_ended() {
        let mut node = TestNode::new();
        for first in [0, 1000] {
            let (records, block) = allocate(&node, 1, 1).unwrap();
            assert_eq!((block.producer_id_start, block.producer_id_len), (first, 1000));
            node.commit(&records);
        }
        assert_eq!(node.image.next_producer_id(), 2000);
    }

    #[test]
    fn a_stale_or_unknown_broker_gets_no_block() {
        for (id, epoch) in [(1, 2), (2, 1)] {
            assert_eq!(allocate(&TestNode::new(), id, epoch), Err(ErrorCode::STALE_BROKER_EPOCH));
        }
    }

    #[test]
    fn a_block_that_would_overflow_is_not_allocated() {
        let mut node = TestNode::new();
        let next_producer_id = i64::MAX - i64::from(BLOCK_LENGTH) + 1;
        node.commit(&[ProducerIdsRecord { broker_id: 1, broker_epoch: 1, next_producer_id }.into()]);
        assert_eq!(allocate(&node, 1, 1), Err(ErrorCode::UNKNOWN_SERVER_ERROR));
    }
}
