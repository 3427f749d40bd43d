//! Connection setup: the name lookup, the stream, TLS, ApiVersions in the newest version of both sides, and SASL.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::{Request, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::frames::FrameReader;
use super::negotiation::Endpoint;
use super::sasl::SaslSession;
use super::{ConnectionConfig, driver};
use crate::error::RpcError;
use crate::race::{CONNECT_DELAY, first_success};
use crate::transport::{Connector, Transport};
use crate::versions::NodeApiVersions;

type Established = (Box<dyn Transport>, NodeApiVersions, Option<SaslSession>);

/// Tries the host's addresses in order, and returns the first stream that completes the handshake.
pub(super) async fn connect(
    connector: &dyn Connector,
    (host, port): (&str, u16),
    address: &Arc<str>,
    config: ConnectionConfig<'_>,
) -> Result<Established, RpcError> {
    let resolved = timeout(config.setup_timeout, connector.resolve(host)).await;
    let resolved = resolved.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let resolved = resolved.map_err(|error| RpcError::connect(address, error))?;
    let attempts = resolved.iter().map(|ip| connect_to_ip(connector, (host, ip, port), address, config)).collect();
    Ok(first_success(attempts, CONNECT_DELAY).await?.1)
}

async fn connect_to_ip(
    connector: &dyn Connector,
    (host, ip, port): (&str, &str, u16),
    address: &Arc<str>,
    config: ConnectionConfig<'_>,
) -> Result<Established, RpcError> {
    let security = connector.security().map_err(|error| RpcError::authentication(address, error))?;
    // As in Kafka, the time for the first token does not count towards the setup.
    if let Some(login) = security.login.as_ref().filter(|login| login.needs_first_token()) {
        Box::pin(SaslSession::begin(login, address)).await?;
    }
    let attempt = async {
        let endpoint = Endpoint { connector, host, ip, port, address, tls: security.tls, config };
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
