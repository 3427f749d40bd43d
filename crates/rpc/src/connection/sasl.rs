//! SASL authentication (KIP-152) and re-authentication (KIP-368).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use milena_protocol::{ApiKey, ErrorCode};
use milena_security::sasl::{ClientExchange, Login, Mechanism};
use tokio::time::{Instant, timeout};

use super::ConnectionConfig;
use super::handshake::exchange;
use super::response::decode_response;
use crate::error::{AuthenticationCause, RpcError};
use crate::transport::Transport;
use crate::versions::NodeApiVersions;

const HANDSHAKE_VERSION: i16 = 1;
const MAX_RESPONSE_BYTES: usize = 512 << 10;
/// The share of a session's lifetime after which it is renewed.
const RENEWAL_SHARE: f64 = 0.8;
/// Amazon MSK limits the rate of logins with the error code of a rejected one. Only the message tells them apart.
const MSK_THROTTLED: &str = "Too many connects";

/// The SASL session of a connection.
pub(super) struct SaslSession {
    login: Arc<Login>,
    client_id: String,
    /// Of SaslAuthenticate.
    version: i16,
    timeout: Duration,
    renew_at: Option<Instant>,
}

impl SaslSession {
    pub(super) fn new(
        login: Arc<Login>,
        versions: &NodeApiVersions,
        config: ConnectionConfig<'_>,
    ) -> Result<Self, RpcError> {
        let version = versions.highest(ApiKey::SASL_AUTHENTICATE, &(0..=2))?;
        Ok(Self {
            login,
            client_id: config.client_id.to_owned(),
            version,
            timeout: config.setup_timeout,
            renew_at: None,
        })
    }

    /// Whether to authenticate again before the next request. The server allows that even after the session's end.
    pub(super) fn is_due(&self) -> bool {
        self.renew_at.is_some_and(|at| at <= Instant::now())
    }

    /// Authenticates a stream that has no request in flight.
    pub(super) async fn authenticate(
        &mut self,
        stream: &mut dyn Transport,
        address: &Arc<str>,
    ) -> Result<(), RpcError> {
        let (started, after) = (Instant::now(), self.timeout);
        let lifetime_ms = timeout(after, self.exchange_tokens(stream, address)).await;
        let lifetime_ms = lifetime_ms.map_err(|_| RpcError::Timeout { address: Arc::clone(address), after })??;
        let lifetime = u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
        self.renew_at = lifetime.and_then(|lifetime| started.checked_add(lifetime.mul_f64(RENEWAL_SHARE)));
        Ok(())
    }

    pub(super) async fn begin(login: &Arc<Login>, address: &Arc<str>) -> Result<(ClientExchange, Vec<u8>), RpcError> {
        let login = Arc::clone(login);
        let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host).to_owned();
        let begun = match login.mechanism {
            Mechanism::OAuthBearer | Mechanism::Gssapi => tokio::task::spawn_blocking(move || login.begin(&host)).await,
            Mechanism::Plain | Mechanism::Scram(_) => Ok(login.begin(&host)),
        };
        begun.map_err(|error| RpcError::connect(address, error.into()))?.map_err(|error| match error.is_retriable {
            true => RpcError::connect(address, io::Error::other(error)),
            false => AuthenticationCause::Rejected.error(address, error),
        })
    }

    /// Returns the session's lifetime in ms.
    async fn exchange_tokens(&self, stream: &mut dyn Transport, address: &Arc<str>) -> Result<i64, RpcError> {
        let (mechanism, lost) = (self.login.mechanism.name(), |error| RpcError::during_setup(address, error));
        let request = SaslHandshakeRequest { mechanism: mechanism.into() };
        let frame =
            exchange(stream, &request, HANDSHAKE_VERSION, &self.client_id, MAX_RESPONSE_BYTES).await.map_err(lost)?;
        let response = decode_response::<SaslHandshakeRequest<'_>>(&frame, HANDSHAKE_VERSION)?;
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => {}
            ErrorCode::UNSUPPORTED_SASL_MECHANISM => {
                let enabled = response.mechanisms.join(", ");
                return Err(AuthenticationCause::NoMechanism
                    .error(address, format!("the listener has {enabled:?}, not {mechanism}")));
            }
            // Kafka rejects a second re-authentication within a second. A new connection succeeds.
            code if self.renew_at.is_some() => return Err(lost(io::Error::other(code.name()))),
            code => {
                return Err(AuthenticationCause::NoMechanism
                    .error(address, format!("the listener has no SASL ({})", code.name())));
            }
        }
        let (mut steps, mut message) = Self::begin(&self.login, address).await?;
        loop {
            let request = SaslAuthenticateRequest { auth_bytes: message.into() };
            let frame =
                exchange(stream, &request, self.version, &self.client_id, MAX_RESPONSE_BYTES).await.map_err(lost)?;
            let response = decode_response::<SaslAuthenticateRequest<'_>>(&frame, self.version)?;
            if response.error_code != 0 {
                let reason = response.error_message.as_deref().unwrap_or(ErrorCode(response.error_code).name());
                let reason = reason.replace(char::is_control, " ");
                // A new connection may have any principal, and shows whether the login itself is rejected.
                let may_be_other_principal = self.renew_at.is_some() && self.login.may_change_principal();
                if may_be_other_principal || reason.contains(MSK_THROTTLED) {
                    return Err(lost(io::Error::other(reason)));
                }
                return Err(AuthenticationCause::Rejected.error(address, reason));
            }
            match steps
                .step(&response.auth_bytes)
                .map_err(|error| AuthenticationCause::Rejected.error(address, error))?
            {
                Some(next) => message = next,
                None => return Ok(response.session_lifetime_ms),
            }
        }
    }
}
