//! Passes a mirror's change on to the controller. It is a tagged field of an IncrementalAlterConfigs without resources.

use std::time::Duration;

use milena_acl::Operation;
use milena_api::{Call, RequestError};
use milena_config::mirror::key;
use milena_metadata::error_response;
use milena_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader};
use milena_types::Offset;
use tokio::time::timeout;

use crate::forwarder::{Forwarder, RequestKind};
use crate::guarded::GuardedMetadata;

/// Limit on the wait for the change. This broker may have lost its connection to the quorum.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn has_change(call: &Call<'_>) -> Result<bool, RequestError> {
    Ok(call.header.key == ApiKey::INCREMENTAL_ALTER_CONFIGS
        && call.request::<IncrementalAlterConfigsRequest<'_>>()?.mirror.is_some())
}

/// Returns the body of the response once this broker has applied the change, so that the client's next read sees it.
pub(super) async fn forward(
    call: &Call<'_>,
    forwarder: &Forwarder,
    metadata: &GuardedMetadata,
) -> Result<Vec<u8>, RequestError> {
    let version = call.header.version;
    // The controller also accepts ClusterAction, which on this listener must not be enough to import ACLs.
    let authorized = call.session.caller.cluster(Operation::Alter).map(drop);
    // Not even a super user may send the stored secrets to another address.
    let change = call.request::<IncrementalAlterConfigsRequest<'_>>()?.mirror;
    let redirects = change.is_some_and(|it| it.settings.iter().any(|setting| setting.name == key::SOURCE_BROKERS));
    if let Err(code) = authorized.and(if redirects { Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) } else { Ok(()) }) {
        return error_response(call.header.key, version, call.body, code).map_err(|_| RequestError::Forwarding(code));
    }
    let body = forwarder.forward(call, RequestKind::Write).await?;
    if let Some(result) = IncrementalAlterConfigsResponse::decode(&mut Reader::new(&body), version)?.mirror {
        _ = timeout(APPLY_TIMEOUT, metadata.await_offset(Offset(result.metadata_end_offset))).await;
    }
    Ok(body)
}
