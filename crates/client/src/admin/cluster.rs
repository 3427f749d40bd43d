//! Describing a cluster and its brokers' API versions, and unregistering nodes.

use milena_protocol::ApiKey;
use milena_protocol::messages::{
    ApiVersionsRequest, DescribeClusterRequest, MetadataRequest, UnregisterBrokerRequest, UnregisterControllerRequest,
};

use super::Admin;
use crate::call::Target;
use crate::error::{Error, check};

/// A cluster and its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The cluster id.
    pub id: String,
    /// The controller's node id. A KRaft cluster reports a broker that forwards to the controller.
    pub controller: Option<i32>,
    /// The brokers, in the order of the response.
    pub brokers: Vec<BrokerDescription>,
}

/// A broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerDescription {
    /// The broker id.
    pub id: i32,
    /// The host that clients connect to.
    pub host: String,
    /// The port that clients connect to.
    pub port: i32,
    /// The broker's rack, if configured.
    pub rack: Option<String>,
    /// Whether the broker is registered but fenced.
    pub fenced: bool,
}

/// Which nodes of a cluster to describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Endpoints {
    /// Unfenced brokers only.
    #[default]
    Brokers,
    /// All brokers, including fenced ones.
    WithFenced,
}

/// The range of versions that a broker supports for an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiRange {
    /// The API.
    pub key: ApiKey,
    /// Oldest version.
    pub min: i16,
    /// Newest version.
    pub max: i16,
}

/// An ApiVersions request with the client's software name and version, which brokers require.
pub(super) fn api_versions_request() -> ApiVersionsRequest<'static> {
    ApiVersionsRequest {
        client_software_name: "milena".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    }
}

impl Admin {
    /// Describes the cluster and its unfenced brokers.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, Error> {
        self.describe_endpoints(Endpoints::Brokers).await
    }

    /// Describes the cluster and the selected nodes.
    ///
    /// # Errors
    /// When no broker responds, or the broker is too old to support the selection.
    pub async fn describe_endpoints(&self, which: Endpoints) -> Result<ClusterDescription, Error> {
        let request = DescribeClusterRequest {
            endpoint_type: self.client.endpoint_type(),
            include_fenced_brokers: which == Endpoints::WithFenced,
            ..Default::default()
        };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let broker = |broker: &milena_protocol::messages::describe_cluster_response::DescribeClusterBroker<'_>| {
                BrokerDescription {
                    id: broker.broker_id,
                    host: broker.host.to_string(),
                    port: broker.port,
                    rack: broker.rack.as_deref().map(str::to_owned),
                    fenced: broker.is_fenced,
                }
            };
            Ok(ClusterDescription {
                id: response.cluster_id.to_string(),
                controller: (response.controller_id >= 0).then_some(response.controller_id),
                brokers: response.brokers.iter().map(broker).collect(),
            })
        });
        match read.await {
            Err(Error::UnsupportedVersion { served: None, .. }) => self.describe_cluster_by_metadata().await,
            described => described,
        }
    }

    /// For brokers before Kafka 2.8, which have neither DescribeCluster nor fenced brokers.
    async fn describe_cluster_by_metadata(&self) -> Result<ClusterDescription, Error> {
        let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
        let read = self.client.call(Target::Any, &request).versions(1..).read(|response| {
            check(response.error_code, None)?;
            let brokers = response.brokers.iter().map(|broker| BrokerDescription {
                id: broker.node_id,
                host: broker.host.to_string(),
                port: broker.port,
                rack: broker.rack.as_deref().map(str::to_owned),
                fenced: false,
            });
            Ok(ClusterDescription {
                id: response.cluster_id.as_deref().unwrap_or_default().to_owned(),
                controller: (response.controller_id >= 0).then_some(response.controller_id),
                brokers: brokers.collect(),
            })
        });
        read.await
    }

    /// The API versions that a broker supports, sorted by API key.
    ///
    /// # Errors
    /// When the broker does not respond.
    pub async fn api_versions(&self, broker: i32) -> Result<Vec<ApiRange>, Error> {
        let request = api_versions_request();
        let read = self.client.call(Target::Broker(broker), &request).read(|response| {
            check(response.error_code, None)?;
            let range = |api: &milena_protocol::messages::api_versions_response::ApiVersion| ApiRange {
                key: ApiKey(api.api_key),
                min: api.min_version,
                max: api.max_version,
            };
            let mut served: Vec<ApiRange> = response.api_keys.iter().map(range).collect();
            served.sort_by_key(|api| api.key);
            Ok(served)
        });
        read.await
    }

    /// Removes the registration of a decommissioned broker.
    ///
    /// # Errors
    /// When the controller does not respond or rejects the request.
    pub async fn unregister_broker(&self, id: i32) -> Result<(), Error> {
        let request = UnregisterBrokerRequest { broker_id: id };
        let read = self
            .client
            .call(Target::Controller, &request)
            .read(|response| check(response.error_code, response.error_message.as_deref()));
        read.await
    }

    /// Removes the registration of a decommissioned controller.
    ///
    /// # Errors
    /// When the controller does not respond or rejects the request.
    pub async fn unregister_controller(&self, id: i32) -> Result<(), Error> {
        let request = UnregisterControllerRequest { controller_id: id };
        let read = self
            .client
            .call(Target::Controller, &request)
            .read(|response| check(response.error_code, response.error_message.as_deref()));
        read.await
    }
}
