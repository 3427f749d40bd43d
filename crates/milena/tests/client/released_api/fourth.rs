//! The API that commit 40413cad added: one method and two settings of the producer. Its other additions are
//! `#[doc(hidden)]`.

use std::borrow::Cow;

use anyhow::Result;
use milena::testing::Broker;
use milena_client::{Client, Error, Record};
use milena_protocol::messages::broker_registration_request::{Feature, Listener};
use milena_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use milena_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use milena_protocol::messages::fetch_response::{FetchableTopicResponse, NodeEndpoint};
use milena_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use milena_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use milena_protocol::messages::{
    BrokerRegistrationRequest, BrokerRegistrationResponse, CreatePartitionsRequest, CreatePartitionsResponse,
    FetchResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use milena_protocol::{Str, Uuid};

use super::pin::*;
use crate::common::create_topic;

// Milena extends these messages with tagged fields, which must stay out of the public structs.
struct_literals! {
    BrokerRegistrationRequest<'static> { broker_id: i32, cluster_id: Str<'static>, incarnation_id: Uuid,
        listeners: Vec<Listener<'static>>, features: Vec<Feature<'static>>, rack: Option<Str<'static>>,
        is_migrating_zk_broker: bool, log_dirs: Cow<'static, [Uuid]>, previous_broker_epoch: i64 }
    BrokerRegistrationResponse { throttle_time_ms: i32, error_code: i16, broker_epoch: i64 }
    CreatePartitionsRequest<'static> { topics: Vec<CreatePartitionsTopic<'static>>, timeout_ms: i32,
        validate_only: bool }
    CreatePartitionsResponse<'static> { throttle_time_ms: i32, results: Vec<CreatePartitionsTopicResult<'static>> }
    FetchResponse<'static> { throttle_time_ms: i32, error_code: i16, session_id: i32,
        responses: Vec<FetchableTopicResponse<'static>>, node_endpoints: Vec<NodeEndpoint<'static>> }
    IncrementalAlterConfigsRequest<'static> { resources: Vec<AlterConfigsResource<'static>>, validate_only: bool }
    IncrementalAlterConfigsResponse<'static> { throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse<'static>> }
}

fns! {
    Error::is_tls_failure(a: &Error) -> bool;
}

#[test]
fn a_released_program_distinguishes_a_tls_failure_from_a_wrong_password() {
    let error = |reason: &str| Error::Authentication { address: "broker:9092".into(), reason: reason.into() };

    assert!(error("TLS handshake failed: unknown issuer").is_tls_failure());
    assert!(!error("invalid credentials").is_tls_failure());
    assert!(!Error::Closed.is_tls_failure());
}

#[tokio::test]
async fn a_released_program_produces_with_the_rack_aware_partitioner() -> Result<()> {
    let broker = Broker::options().set("broker.rack", "east").start();
    let client = Client::builder().bootstrap_servers(&broker.bootstrap_servers()).build()?;
    let topic = create_topic(&client, 1, &[]).await;

    let rack_aware = client.producer().set("partitioner.rack.aware", "true")?;
    assert!(rack_aware.clone().build().is_err(), "the partitioner needs `client.rack`");

    // A rack without a leader falls back to all partitions.
    for rack in ["east", "west"] {
        let producer = rack_aware.clone().set("client.rack", rack)?.build()?;
        producer.send(&Record::to(&topic).value(rack)).await?.await?;
    }
    Ok(())
}
