//! Opens a stream, and asks the node for its API versions.
//!
//! A node should reject a version of ApiVersions that it lacks with UNSUPPORTED_VERSION (KIP-511). Azure Event Hubs
//! resets the connection instead, which looks like a broker that restarts. So nothing is remembered: every connection
//! begins with the newest version.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::{ApiKey, ErrorCode};
use tokio_rustls::rustls::ClientConfig;

use super::ConnectionConfig;
use super::handshake::exchange;
use super::response::decode_response;
use crate::error::RpcError;
use crate::secured::encrypt;
use crate::transport::{Connector, Transport};
use crate::versions::NodeApiVersions;

/// The version of the first request. A node that does not support it responds in version 0.
const NEWEST: i16 = 4;
/// Replaces [`NEWEST`] if the request names the expected node.
const WITH_IDENTITY: i16 = 5;
/// The versions to try after a dropped connection: the oldest that has the feature levels, and the one that every node has.
const OLDER: [i16; 2] = [3, 0];

type Negotiated = (Box<dyn Transport>, NodeApiVersions);

/// One address of a node.
pub(super) struct Endpoint<'a> {
    pub(super) connector: &'a dyn Connector,
    pub(super) host: &'a str,
    pub(super) ip: &'a str,
    pub(super) port: u16,
    /// For errors, as `host:port`.
    pub(super) address: &'a Arc<str>,
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// The cluster id and node id that the node must have.
    pub(super) identity: Option<(&'a str, i32)>,
    pub(super) config: ConnectionConfig<'a>,
}

enum Failure {
    /// The node has closed or reset the connection in place of a response to ApiVersions.
    Dropped(RpcError),
    Other(RpcError),
}

impl From<RpcError> for Failure {
    fn from(error: RpcError) -> Self {
        Self::Other(error)
    }
}

impl Endpoint<'_> {
    /// Returns a stream on which the node has listed its versions.
    pub(super) async fn negotiate(&self) -> Result<Negotiated, RpcError> {
        match self.open(if self.identity.is_some() { WITH_IDENTITY } else { NEWEST }).await {
            Ok(negotiated) => Ok(negotiated),
            Err(Failure::Dropped(error)) if self.config.tries_older_versions => Box::pin(self.try_older(error)).await,
            Err(Failure::Dropped(error) | Failure::Other(error)) => Err(error),
        }
    }

    async fn try_older(&self, first_error: RpcError) -> Result<Negotiated, RpcError> {
        let mut dropped_version = NEWEST;
        for version in OLDER {
            match self.open(version).await {
                Ok(older) => return self.confirm(older, version, dropped_version).await,
                Err(Failure::Dropped(_)) => dropped_version = version,
                // The node has stopped, which the first error says best.
                Err(Failure::Other(RpcError::Connect { .. })) => break,
                Err(Failure::Other(error)) => return Err(error),
            }
        }
        Err(first_error)
    }

    /// If the node lists a version that it has dropped, the cause was probably another. It is asked again, because the
    /// older response may lack the feature levels. That takes a new stream: before SASL, a second request closes one.
    async fn confirm(&self, older: Negotiated, version: i16, dropped_version: i16) -> Result<Negotiated, RpcError> {
        let (stream, mut versions) = older;
        let Ok(listed) = versions.highest(ApiKey::API_VERSIONS, &(dropped_version..=NEWEST)) else {
            return Ok((stream, versions));
        };

        match self.open(listed).await {
            Ok(newer) => Ok(newer),
            Err(Failure::Dropped(_)) => {
                // Otherwise the caller's own ApiVersions requests would lose the connection.
                versions.limit(ApiKey::API_VERSIONS, version);
                Ok((stream, versions))
            }
            Err(Failure::Other(error)) => Err(error),
        }
    }

    /// Opens a new stream, whose first request has this version.
    async fn open(&self, version: i16) -> Result<Negotiated, Failure> {
        let connected = self.connector.connect(self.ip, self.port).await;
        let mut stream = connected.map_err(|error| RpcError::connect(self.address, error))?;
        if let Some(tls) = &self.tls {
            let encrypted = Box::pin(encrypt(stream, self.host, Arc::clone(tls))).await;
            stream = encrypted.map_err(|error| RpcError::during_setup(self.address, error))?;
        }

        let versions = self.request_versions(&mut *stream, version).await?;
        Ok((stream, versions))
    }

    async fn request_versions(&self, stream: &mut dyn Transport, first: i16) -> Result<NodeApiVersions, Failure> {
        let request = ApiVersionsRequest {
            client_software_name: "milena".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            cluster_id: self.identity.map(|(cluster_id, _)| cluster_id.into()),
            node_id: self.identity.map_or(-1, |(_, node_id)| node_id),
            ..Default::default()
        };
        let client_id = self.config.handshake_id.unwrap_or(self.config.client_id);
        let max_response = self.config.max_response;
        let lost = |error| self.classify(error);

        let frame = exchange(stream, &request, first, client_id, max_response).await.map_err(lost)?;
        let code = frame.get(4..6).and_then(|code| code.try_into().ok()).unwrap_or_default();
        if ErrorCode(i16::from_be_bytes(code)) != ErrorCode::UNSUPPORTED_VERSION {
            return Ok(parse_versions(&frame, first)?);
        }

        // The response is in version 0. Newer nodes list the ApiVersions versions that they support in it.
        let version = decode_response::<ApiVersionsRequest<'_>>(&frame, 0)?
            .api_keys
            .iter()
            .find(|api| api.api_key == ApiKey::API_VERSIONS.0)
            .map_or(0, |api| api.max_version.clamp(0, first));
        let frame = exchange(stream, &request, version, client_id, max_response).await.map_err(lost)?;
        Ok(parse_versions(&frame, version)?)
    }

    /// A TLS alert or a malformed frame has another cause than the version.
    fn classify(&self, error: io::Error) -> Failure {
        let is_dropped = matches!(
            error.kind(),
            ErrorKind::UnexpectedEof
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted
                | ErrorKind::BrokenPipe
        );
        let error = RpcError::during_setup(self.address, error);
        if is_dropped { Failure::Dropped(error) } else { Failure::Other(error) }
    }
}

fn parse_versions(frame: &[u8], version: i16) -> Result<NodeApiVersions, RpcError> {
    let response = decode_response::<ApiVersionsRequest<'_>>(frame, version)?;
    match ErrorCode(response.error_code) {
        ErrorCode::NONE => Ok(NodeApiVersions::new(&response)),
        code => Err(code.into()),
    }
}

#[cfg(test)]
mod tests;
