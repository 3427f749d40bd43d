//! UnregisterBroker: removes the registration of a decommissioned broker.

use milena_protocol::ErrorCode;
use milena_protocol::messages::{UnregisterBrokerRecord, UnregisterBrokerRequest, UnregisterBrokerResponse};
use milena_types::BrokerId;

use crate::error::ApiError;
use crate::partitions::change::distrust_replicas;
use crate::view::{Records, View};

/// Handles an UnregisterBroker request. The broker leaves the ELR, because its id may return with an empty disk.
pub(crate) fn unregister_broker(
    view: View<'_>,
    request: &UnregisterBrokerRequest,
) -> (Records, UnregisterBrokerResponse<'static>) {
    match unregister(view, BrokerId(request.broker_id)) {
        Ok(records) => (records, UnregisterBrokerResponse::default()),
        Err(error) => (Records::new(), reject(error)),
    }
}

/// Builds an error response.
fn reject(error: ApiError) -> UnregisterBrokerResponse<'static> {
    UnregisterBrokerResponse { error_code: error.code.0, error_message: error.message, ..Default::default() }
}

fn unregister(view: View<'_>, broker_id: BrokerId) -> Result<Records, ApiError> {
    let fail = |code, rest| Err(ApiError::new(code, format!("Broker ID {broker_id} is {rest}")));
    match view.image.cluster().broker(broker_id) {
        None => fail(ErrorCode::BROKER_ID_NOT_REGISTERED, "not currently registered"),
        Some(broker) if !broker.fenced => fail(ErrorCode::INVALID_REQUEST, "running"),
        Some(broker) => {
            let mut records = distrust_replicas(view, broker, &[]);
            records.push(UnregisterBrokerRecord { broker_id: broker_id.0, broker_epoch: broker.epoch.0 }.into());
            Ok(records)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, broker, image};

    #[test]
    fn only_a_fenced_broker_can_be_unregistered() {
        let fenced = milena_metadata::Broker { fenced: true, ..broker(2) };
        let mut node = TestNode { image: image([broker(1), fenced]), ..TestNode::new() };
        for (broker_id, code, message) in [
            (1, ErrorCode::INVALID_REQUEST, "Broker ID 1 is running"),
            (9, ErrorCode::BROKER_ID_NOT_REGISTERED, "Broker ID 9 is not currently registered"),
        ] {
            let (records, response) = unregister_broker(node.view(), &UnregisterBrokerRequest { broker_id });
            assert_eq!(
                (records, response.error_code, response.error_message.as_deref()),
                (vec![], code.0, Some(message))
            );
        }
        let (records, response) = unregister_broker(node.view(), &UnregisterBrokerRequest { broker_id: 2 });
        assert_eq!(response, UnregisterBrokerResponse::default());
        node.commit(&records);
        assert!(node.image.cluster().broker(BrokerId(2)).is_none());
    }
}
