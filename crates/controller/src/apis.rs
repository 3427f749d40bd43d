//! The controller's APIs: the handler of each, and its response when the whole request fails.

use std::time::Duration;

use milena_io::Rng;
use milena_metadata::error_response;
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, ElectLeadersRequest, IncrementalAlterConfigsRequest,
};
use milena_protocol::{ApiKey, DecodeError, ErrorCode, Message};

use crate::cluster::sessions::BrokerSessions;
use crate::cluster::{features, heartbeat, producer_ids, registration, unregister_broker, unregister_controller};
use crate::configs::alter;
use crate::configs::mirror::{MirrorRequest, change_mirror};
use crate::guarded::{GuardedRecords, GuardedView};
use crate::limits::{check_response_size, has_too_many_entries};
use crate::mirrors;
use crate::mutations::MutationQuota;
use crate::partitions::{alter_partition, directories, elect_leaders, reassignments};
use crate::request::{Request, RequestError};
use crate::security::tokens::Tokens;
use crate::security::{acls, client_quotas, scram};
use crate::topics::{create, create_partitions, delete};
use crate::view::{Records, View};

/// Everything that a handler may use.
pub(crate) struct Context<'a> {
    pub(crate) view: View<'a>,
    pub(crate) quota: Option<&'a MutationQuota<'a>>,
    pub(crate) cluster_id: &'a str,
    pub(crate) sessions: &'a mut BrokerSessions,
    pub(crate) rng: &'a mut dyn Rng,
    pub(crate) now: Duration,
    pub(crate) wall_ms: i64,
}

/// The records of a request, and the encoded response to send once they are committed.
pub(crate) type Decision<R = Records> = (R, Vec<u8>);

/// The handler of an API that authorizes each resource. The number is the wall clock, in milliseconds since 1970.
type GuardedHandler =
    fn(GuardedView<'_>, &Request, &mut dyn Rng, i64) -> Result<Decision<GuardedRecords>, RequestError>;

/// Whether a request's records must be committed in one batch. A request about a broker can change any number of
/// partitions, and its sender repeats it if only a prefix of the records is committed.
pub(crate) fn is_atomic(key: ApiKey) -> bool {
    !matches!(
        key,
        ApiKey::BROKER_REGISTRATION
            | ApiKey::BROKER_HEARTBEAT
            | ApiKey::ALTER_PARTITION
            | ApiKey::ASSIGN_REPLICAS_TO_DIRS
            | ApiKey::UNREGISTER_BROKER
    )
}

/// Whether the engine authorizes each resource of this API. Every other API has access to all metadata, so its listener
/// must require a permission on the cluster.
pub const fn authorizes_resources(key: ApiKey) -> bool {
    guarded_handler(key).is_some()
}

const fn guarded_handler(key: ApiKey) -> Option<GuardedHandler> {
    Some(match key {
        ApiKey::CREATE_TOPICS => |view, request, rng, _| {
            let body: CreateTopicsRequest<'_> = request.decode()?;
            encode(request, create::create_topics(view, &body, &body.restored, &body.mirrored, rng))
        },
        ApiKey::DELETE_TOPICS => {
            |view, request, _, _| encode(request, delete::delete_topics(view, &request.decode()?, request.version))
        }
        ApiKey::CREATE_PARTITIONS => |view, request, rng, _| {
            let body = request.decode()?;
            let purpose = create_partitions::Purpose::of(&body);
            encode(request, create_partitions::create_partitions(view, &body, purpose, rng))
        },
        ApiKey::ALTER_CONFIGS => |view, request, _, _| encode(request, alter::alter_configs(view, &request.decode()?)),
        ApiKey::INCREMENTAL_ALTER_CONFIGS => {
            |view, request, _, _| encode(request, alter::incremental_alter_configs(view, &request.decode()?))
        }
        ApiKey::CREATE_DELEGATION_TOKEN => |view, request, rng, now_ms| {
            encode(request, Tokens { view, now_ms }.create(&request.decode()?, request.version, rng))
        },
        ApiKey::RENEW_DELEGATION_TOKEN => {
            |view, request, _, now_ms| encode_or_reject(request, Tokens { view, now_ms }.renew(&request.decode()?))
        }
        ApiKey::EXPIRE_DELEGATION_TOKEN => {
            |view, request, _, now_ms| encode_or_reject(request, Tokens { view, now_ms }.expire(&request.decode()?))
        }
        _ => return None,
    })
}

pub(crate) fn handle(context: Context<'_>, request: &Request) -> Result<Decision, RequestError> {
    let Context { view, quota, cluster_id, sessions, rng, now, wall_ms } = context;
    if has_too_many_entries(request)? {
        return Ok((Records::new(), reject(request, ErrorCode::POLICY_VIOLATION)?));
    }

    // The change of a mirror comes in a tagged field.
    if request.key == ApiKey::INCREMENTAL_ALTER_CONFIGS
        && let IncrementalAlterConfigsRequest { mirror: Some(change), resources, validate_only } = request.decode()?
    {
        let mirror = MirrorRequest { change: &change, groups: &resources, validate_only, now_ms: wall_ms };
        let admitted = mirrors::authorize_change(&request.sender.caller, &change, &resources);
        let decision = admitted.map(|()| change_mirror(view, cluster_id, &mirror, rng));
        return encode_or_reject(request, decision);
    }

    if let Some(handler) = guarded_handler(request.key) {
        let (records, response) = handler(GuardedView::new(view, &request.sender, quota), request, rng, wall_ms)?;
        return Ok((records.into(), response));
    }

    // The listener has authorized the remaining APIs on the cluster, so their handlers get the whole view.
    let version = request.version;
    match request.key {
        ApiKey::ELECT_LEADERS => {
            let body: ElectLeadersRequest<'_> = request.decode()?;
            check_response_size(body.topic_partitions.iter().flatten().map(|t| (&*t.topic, t.partitions.len())))?;
            encode(request, elect_leaders::elect_leaders(view, &body, version))
        }
        ApiKey::ALTER_PARTITION_REASSIGNMENTS => {
            let body: AlterPartitionReassignmentsRequest<'_> = request.decode()?;
            check_response_size(body.topics.iter().map(|t| (&*t.name, t.partitions.len())))?;
            encode(request, reassignments::alter_partition_reassignments(view, &body))
        }
        ApiKey::LIST_PARTITION_REASSIGNMENTS => {
            let response = reassignments::list_partition_reassignments(view, &request.decode()?);
            encode(request, (Records::new(), response))
        }
        ApiKey::CREATE_ACLS => encode_or_reject(request, acls::create_acls(view, &request.decode()?, rng)),
        ApiKey::DELETE_ACLS => encode_or_reject(request, acls::delete_acls(view, &request.decode()?)),
        ApiKey::ALTER_CLIENT_QUOTAS => {
            encode_or_reject(request, client_quotas::alter_client_quotas(view, &request.decode()?))
        }
        ApiKey::ALTER_USER_SCRAM_CREDENTIALS => {
            encode_or_reject(request, scram::alter_user_scram_credentials(view, &request.decode()?))
        }
        ApiKey::UPDATE_FEATURES => encode(request, features::update_features(view, &request.decode()?, version)),
        ApiKey::UNREGISTER_BROKER => encode(request, unregister_broker::unregister_broker(view, &request.decode()?)),
        ApiKey::UNREGISTER_CONTROLLER => {
            encode(request, unregister_controller::unregister_controller(view, &request.decode()?))
        }
        ApiKey::CONTROLLER_REGISTRATION => encode(request, registration::register_controller(view, &request.decode()?)),
        ApiKey::BROKER_REGISTRATION => encode_or_reject(
            request,
            registration::register_broker(view, cluster_id, sessions, &request.decode()?, now),
        ),
        ApiKey::BROKER_HEARTBEAT => {
            encode_or_reject(request, heartbeat::heartbeat(view, sessions, &request.decode()?, now))
        }
        ApiKey::ALTER_PARTITION => {
            encode_or_reject(request, alter_partition::alter_partition(view, &request.decode()?, version))
        }
        ApiKey::ASSIGN_REPLICAS_TO_DIRS => {
            encode_or_reject(request, directories::assign_replicas_to_dirs(view, &request.decode()?))
        }
        ApiKey::ALLOCATE_PRODUCER_IDS => {
            encode_or_reject(request, producer_ids::allocate_producer_ids(view, &request.decode()?))
        }
        _ => Err(not_served(request)),
    }
}

/// The response that fails every item of a request with `code`.
pub(crate) fn reject(request: &Request, code: ErrorCode) -> Result<Vec<u8>, RequestError> {
    error_response(request.key, request.version, &request.body, code)
}

fn encode<'r, R>(request: &Request, (records, response): (R, impl Message<'r>)) -> Result<Decision<R>, RequestError> {
    Ok((records, request.encode_response(&response)?))
}

fn encode_or_reject<'r, R: Default>(
    request: &Request,
    result: Result<(R, impl Message<'r>), ErrorCode>,
) -> Result<Decision<R>, RequestError> {
    match result {
        Ok(decision) => encode(request, decision),
        Err(code) => Ok((R::default(), reject(request, code)?)),
    }
}

fn not_served(request: &Request) -> RequestError {
    DecodeError::UnsupportedVersion { message: request.key.name(), version: request.version }.into()
}
