//! Connection setup: the name lookup, the stream, TLS, ApiVersions in the newest version of both sides, and SASL.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::{ErrorCode, Request, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::frames::FrameReader;
use super::negotiation::Endpoint;
use super::sasl::SaslSession;
use super::{ConnectionConfig, ExpectedNode, driver};
use crate::error::{AuthenticationCause, RpcError};
use crate::race::{CONNECT_DELAY, first_success};
use crate::transport::{Addresses, Connector, Resolving, Transport};
use crate::versions::NodeApiVersions;

/// The response to an ApiVersions request that names another node or cluster.
const WRONG_NODE: ErrorCode = ErrorCode::REBOOTSTRAP_REQUIRED;

type Established = (Box<dyn Transport>, NodeApiVersions, Option<SaslSession>);

/// Tries the host's addresses in order, and returns the first stream that completes the handshake.
pub(super) async fn connect(
    connector: &dyn Connector,
    (host, port): (&str, u16),
    address: &Arc<str>,
    config: ConnectionConfig<'_>,
) -> Result<Established, RpcError> {
    let located = timeout(config.setup_timeout, connector.locate(host)).await;
    let located = located.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let Addresses { ips, next_answer } = located.map_err(|error| RpcError::connect(address, error))?;

    let target = Target { connector, host, port, address, config };
    let result = match next_answer {
        Some(next_answer) => Box::pin(target.connect_to_remembered(&ips, next_answer)).await,
        None => target.connect_to_any(&ips, false).await,
    };
    match result {
        Err(RpcError::Code(WRONG_NODE)) if config.expected_node.is_some() => {
            Err(RpcError::connect(address, io::Error::other("another node or cluster answers at this address")))
        }
        result => result,
    }
}

/// A node, by its host name.
struct Target<'a> {
    connector: &'a dyn Connector,
    host: &'a str,
    port: u16,
    address: &'a Arc<str>,
    config: ConnectionConfig<'a>,
}

impl Target<'_> {
    /// Tries `ips` until a lookup shows that the node has moved. Their failure does not wait for the lookup, because a
    /// refusal starts a failover.
    async fn connect_to_remembered(&self, ips: &[String], next_answer: Resolving<'_>) -> Result<Established, RpcError> {
        let mut attempt = pin!(self.connect_to_any(ips, true));
        let mut next_answer = pin!(async { timeout(self.config.setup_timeout, next_answer).await.ok()?.ok() });
        let fresh = tokio::select! {
            biased;
            result = &mut attempt => match result {
                // The node has moved, so only a lookup can find it.
                Err(error @ RpcError::Code(WRONG_NODE)) => next_answer.await.ok_or(error)?,
                result => return result,
            },
            answer = &mut next_answer => match answer {
                Some(fresh) if fresh.iter().any(|ip| !ips.contains(ip)) => fresh,
                _ => return attempt.await,
            },
        };
        self.connect_to_any(&fresh, false).await
    }

    async fn connect_to_any(&self, ips: &[String], is_remembered: bool) -> Result<Established, RpcError> {
        let node_id = match self.config.expected_node {
            Some(ExpectedNode::Always(id)) => Some(id),
            Some(ExpectedNode::IfRemembered(id)) if is_remembered => Some(id),
            _ => None,
        };
        let identity = self.connector.cluster_id().zip(node_id);
        let attempts = ips.iter().map(|ip| connect_to_ip(self, ip, identity)).collect();
        Ok(first_success(attempts, CONNECT_DELAY).await?.1)
    }
}

async fn connect_to_ip(target: &Target<'_>, ip: &str, identity: Option<(&str, i32)>) -> Result<Established, RpcError> {
    let Target { connector, host, port, address, config } = *target;
    let security = connector.security().map_err(|error| AuthenticationCause::Rejected.error(address, error))?;
    // As in Kafka, the time for the first token does not count towards the setup.
    if let Some(login) = security.login.as_ref().filter(|login| login.needs_first_token()) {
        Box::pin(SaslSession::begin(login, address)).await?;
    }
    let attempt = async {
        let endpoint = Endpoint { connector, host, ip, port, address, tls: security.tls, identity, config };
        let (mut stream, versions) = endpoint.negotiate().await?;
        let mut sasl = security.login.map(|login| SaslSession::new(login, &versions, config)).transpose()?;
        if let Some(sasl) = &mut sasl {
            Box::pin(sasl.authenticate(&mut *stream, address)).await?;
        }
        Ok((stream, versions, sasl))
    };
    let result = timeout(config.setup_timeout, attempt).await;
    result.unwrap_or_else(|_| Err(RpcError::connect(address, io::ErrorKind::TimedOut.into())))
}

/// Sends one request and reads its response, on a stream that has no other in flight.
pub(super) async fn exchange(
    stream: &mut dyn Transport,
    request: &(impl Request + Sync),
    version: i16,
    client_id: &str,
    max_response: usize,
) -> io::Result<Bytes> {
    let mut writer = Writer::new();
    request.encode_request(&mut writer, 0, Some(client_id), version).map_err(io::Error::other)?;
    stream.write_all(&writer.into_bytes()).await?;
    stream.flush().await?;
    let mut frames = FrameReader::new(max_response);
    loop {
        if let Some(frame) = frames.next().map_err(io::Error::other)? {
            // The request's correlation id is 0, so the response's must be too.
            return if frame.starts_with(&[0; 4]) {
                Ok(frame)
            } else {
                Err(io::Error::other(driver::BAD_CORRELATION_ID))
            };
        }
        if stream.read_buf(frames.read_buffer()).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
