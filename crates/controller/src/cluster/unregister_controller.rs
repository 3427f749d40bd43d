//! UnregisterController: removes the registration of a decommissioned controller.

use milena_protocol::ErrorCode;
use milena_protocol::messages::{
    UnregisterControllerRecord, UnregisterControllerRequest, UnregisterControllerResponse,
};
use milena_types::BrokerId;

use crate::error::ApiError;
use crate::view::{Records, View};

/// Handles an UnregisterController request.
pub(crate) fn unregister_controller(
    view: View<'_>,
    request: &UnregisterControllerRequest,
) -> (Records, UnregisterControllerResponse<'static>) {
    match unregister(view, BrokerId(request.controller_id)) {
        Ok(records) => (records, UnregisterControllerResponse::default()),
        Err(error) => (Records::new(), reject(error)),
    }
}

/// Builds an error response.
fn reject(error: ApiError) -> UnregisterControllerResponse<'static> {
    UnregisterControllerResponse { error_code: error.code.0, error_message: error.message, ..Default::default() }
}

fn unregister(view: View<'_>, controller_id: BrokerId) -> Result<Records, ApiError> {
    if controller_id == view.config.node_id() {
        let message = "Controller cannot unregister itself while it is active.";
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }

    // A node of an older release stops at a record type that it does not know.
    if !view.image.features().metadata_version().supports_controller_unregistration() {
        let message = "The metadata.version is too old for controller unregistration.";
        return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
    }

    match view.image.cluster().controller(controller_id) {
        Some(_) => Ok(vec![UnregisterControllerRecord { controller_id: controller_id.0 }.into()]),
        None => {
            let message = format!("Controller ID {controller_id} is not currently registered.");
            Err(ApiError::new(ErrorCode::CONTROLLER_ID_NOT_REGISTERED, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{FeatureLevelRecord, RegisterControllerRecord};

    use super::*;
    use crate::testing::TestNode;

    #[test]
    fn an_older_metadata_version_gets_no_unregistration_record() {
        let mut node = TestNode::new();
        let level = FeatureLevelRecord { name: "metadata.version".into(), feature_level: 32 };
        node.commit(&[level.into(), RegisterControllerRecord { controller_id: 2, ..Default::default() }.into()]);
        let (records, response) = unregister_controller(node.view(), &UnregisterControllerRequest { controller_id: 2 });
        assert_eq!((records, ErrorCode(response.error_code)), (vec![], ErrorCode::UNSUPPORTED_VERSION));
    }

    #[test]
    fn any_controller_but_the_active_one_can_be_unregistered() {
        let mut node = TestNode::new();
        for id in [1, 2] {
            node.commit(&[RegisterControllerRecord { controller_id: id, ..Default::default() }.into()]);
        }
        for (controller_id, code, message) in [
            (1, ErrorCode::INVALID_REQUEST, "Controller cannot unregister itself while it is active."),
            (9, ErrorCode::CONTROLLER_ID_NOT_REGISTERED, "Controller ID 9 is not currently registered."),
        ] {
            let (records, response) =
                unregister_controller(node.view(), &UnregisterControllerRequest { controller_id });
            assert_eq!(
                (records, response.error_code, response.error_message.as_deref()),
                (vec![], code.0, Some(message))
            );
        }
        let (records, response) = unregister_controller(node.view(), &UnregisterControllerRequest { controller_id: 2 });
        assert_eq!(response, UnregisterControllerResponse::default());
        node.commit(&records);
        assert!(node.image.cluster().controller(BrokerId(2)).is_none());
    }
}
