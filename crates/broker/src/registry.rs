//! The single table of APIs. ApiVersions, dispatch and docs/compatibility.md read it, so the advertised APIs are the
//! served ones. Each API is implemented in its own file under `handlers/`.

pub mod markdown;

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;

use milena_net::{Outgoing, Replies, Reply};
use milena_protocol::ApiKey;

use crate::decided::{Decide, Refuse};
use crate::handlers;
use crate::request::{Call, OwnedRequest, RequestError};
use crate::services::Services;

/// One API: its key, its versions and its handler.
pub struct Api {
    /// The API key.
    pub key: ApiKey,
    /// Versions that are served.
    pub versions: RangeInclusive<i16>,
    /// An unstable newest version, served only with `unstable.api.versions.enable`.
    pub unfinished: Option<i16>,
    /// The lowest version that ApiVersions advertises. Differs from the served one only for Produce, where a higher
    /// minimum makes old librdkafka versions disable compression.
    pub advertised_min: i16,
    /// The handler of its requests.
    pub handler: Handler,
}

/// The future of an asynchronous handler. It stays on its reactor.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Reply, RequestError>>>>;

/// How an API is served.
#[derive(Clone, Copy)]
pub enum Handler {
    /// Responds immediately from memory, reading the frame in the receive buffer. A large request runs on a `worker`
    /// thread.
    Now(fn(&Call<'_>, &Services, &mut Outgoing) -> Result<(), RequestError>),
    /// Runs on the controller and responds once its records are durable. Later requests on the connection wait.
    Controller(Decide, Refuse),
    /// Asynchronous, with its own copy of the frame. Later requests on the connection wait.
    Later(fn(OwnedRequest, Arc<Services>) -> HandlerFuture),
    /// Consecutive Produce requests of one wake-up, handled as a batch.
    Produce,
    /// Responds immediately or later, as the handler decides.
    MaybeDeferred(fn(&Call<'_>, &Arc<Services>, &mut Replies<'_>) -> Result<(), RequestError>),
}

impl Api {
    /// An API whose served versions are all stable and advertised.
    pub const fn new(key: ApiKey, versions: RangeInclusive<i16>, handler: Handler) -> Self {
        Self { key, advertised_min: *versions.start(), versions, unfinished: None, handler }
    }

    /// The same API with an unstable newest version.
    pub const fn unfinished(mut self, version: i16) -> Self {
        self.unfinished = Some(version);
        self
    }

    /// The newest served version. `unstable` is whether unstable versions are enabled.
    pub fn newest(&self, unstable: bool) -> i16 {
        self.unfinished.filter(|_| unstable).unwrap_or(*self.versions.end())
    }

    /// The same API, advertised from `min` on.
    pub const fn advertised_from(mut self, min: i16) -> Self {
        self.advertised_min = min;
        self
    }
}

/// All APIs, by key.
pub static APIS: &[Api] = &[
    handlers::produce::API,
    handlers::fetch::API,
    handlers::list_offsets::API,
    handlers::metadata::API,
    handlers::offset_commit::API,
    handlers::offset_fetch::API,
    handlers::find_coordinator::API,
    handlers::join_group::API,
    handlers::heartbeat::API,
    handlers::leave_group::API,
    handlers::sync_group::API,
    handlers::describe_groups::API,
    handlers::list_groups::API,
    handlers::security::SASL_HANDSHAKE,
    handlers::api_versions::API,
    handlers::create_topics::API,
    handlers::delete_topics::API,
    handlers::delete_records::API,
    handlers::init_producer_id::API,
    handlers::offset_for_leader_epoch::API,
    handlers::add_partitions_to_txn::API,
    handlers::add_offsets_to_txn::API,
    handlers::end_txn::API,
    handlers::write_txn_markers::API,
    handlers::txn_offset_commit::API,
    handlers::security::DESCRIBE_ACLS,
    handlers::security::CREATE_ACLS,
    handlers::security::DELETE_ACLS,
    handlers::describe_configs::API,
    handlers::alter_configs::API,
    handlers::alter_replica_log_dirs::API,
    handlers::describe_log_dirs::API,
    handlers::security::SASL_AUTHENTICATE,
    handlers::create_partitions::API,
    handlers::security::CREATE_DELEGATION_TOKEN,
    handlers::security::RENEW_DELEGATION_TOKEN,
    handlers::security::EXPIRE_DELEGATION_TOKEN,
    handlers::security::DESCRIBE_DELEGATION_TOKEN,
    handlers::delete_groups::API,
    handlers::elect_leaders::API,
    handlers::incremental_alter_configs::API,
    handlers::alter_partition_reassignments::API,
    handlers::list_partition_reassignments::API,
    handlers::offset_delete::API,
    handlers::describe_quorum::API,
    handlers::update_features::API,
    handlers::describe_cluster::API,
    handlers::describe_producers::API,
    handlers::unregister_broker::API,
    handlers::describe_transactions::API,
    handlers::list_transactions::API,
    handlers::consumer_group_heartbeat::API,
    handlers::consumer_group_describe::API,
    handlers::list_config_resources::API,
    handlers::describe_topic_partitions::API,
    handlers::add_raft_voter::API,
    handlers::remove_raft_voter::API,
    handlers::unregister_controller::API,
];

/// Finds an API by its key.
pub fn find(key: ApiKey) -> Option<&'static Api> {
    const KEYS: usize = 128;
    static BY_KEY: std::sync::OnceLock<[Option<&'static Api>; KEYS]> = std::sync::OnceLock::new();
    let by_key = BY_KEY.get_or_init(|| {
        let mut table = [None; KEYS];
        for api in APIS {
            table[api.key.0 as usize] = Some(api);
        }
        table
    });
    by_key.get(usize::try_from(key.0).ok()?).copied().flatten()
}
