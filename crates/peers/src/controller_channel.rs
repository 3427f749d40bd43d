//! The broker's only way to the controller. It carries encoded Kafka requests, so a node that is also the controller runs
//! the same code as one that is not.

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_api::{Call, Principal};
use milena_audit::{Actor, AuditedRequest, is_audited};
use milena_protocol::messages::create_topics_request::CreatableTopic;
use milena_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse, RequestHeader,
};
use milena_protocol::{
    ApiKey, EncodeError, ErrorCode, Message, Reader, Request, Writer, framing, request_header_version,
};
use milena_rpc::NodeApiVersions;
use milena_types::{BrokerEpoch, BrokerId};
use tokio::time::{Instant, sleep, timeout_at};

/// How long a request is retried while there is no active controller, as in Kafka.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The last version whose response does not list every topic's configs.
const CREATE_TOPICS_VERSION: i16 = 4;
/// The timeout in the CreateTopics requests that a broker builds.
pub const CREATE_TIMEOUT_MS: i32 = 30_000;

/// The response frame to a request, or the reason why there is none.
pub type TransportFuture<'t> = Pin<Box<dyn Future<Output = Result<Vec<u8>, ErrorCode>> + 't>>;

/// Delivers requests to the active controller.
pub trait ControllerTransport: Send + Sync {
    /// Sends a request frame. Neither it nor the response frame has a size prefix.
    ///
    /// NOT_CONTROLLER means that no active controller responded in time, and that a retry may reach one.
    /// UNSUPPORTED_VERSION means that the request was not sent, because the controller lacks its version.
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_>;

    /// The API versions of the controller that was last connected to. `None` before the first connection, and for the
    /// controller in this process, which supports what its broker does.
    fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        None
    }

    /// Whether so many voters are unreachable that the others cannot elect a controller.
    fn lacks_majority(&self) -> bool {
        false
    }
}

/// Sends this broker's requests to the controller.
pub struct ControllerChannel {
    transport: Arc<dyn ControllerTransport>,
    /// This broker's id.
    pub broker_id: BrokerId,
    /// Whether the heartbeats of the running broker ask for it to be fenced.
    pub wants_fence: AtomicBool,
    /// This node in its audit log, if it has one.
    pub actor: OnceLock<Arc<Actor>>,
    broker_epoch: AtomicI64,
    correlation_id: AtomicI32,
    compares_logs: AtomicBool,
}

/// An encoded response of the controller.
pub struct Response {
    bytes: Vec<u8>,
    key: ApiKey,
    version: i16,
}

impl Response {
    /// The header and the body.
    pub fn frame(&self) -> &[u8] {
        &self.bytes
    }

    /// Decodes the body.
    ///
    /// # Errors
    /// CORRUPT_MESSAGE.
    pub fn decode<'r, M: Message<'r>>(&'r self) -> Result<M, ErrorCode> {
        let body = framing::decode_response_header(self.frame(), self.key, self.version).map(|(_, body)| body);
        body.and_then(|mut body: Reader<'r>| M::decode(&mut body, self.version)).map_err(|_| ErrorCode::CORRUPT_MESSAGE)
    }
}

/// Turns the top-level error code of a response into a result.
#[inline]
pub fn check(error_code: i16) -> Result<(), ErrorCode> {
    if error_code == ErrorCode::NONE.0 { Ok(()) } else { Err(ErrorCode(error_code)) }
}

impl ControllerChannel {
    /// The channel of a broker that is not registered yet.
    pub fn new(transport: Arc<dyn ControllerTransport>, broker_id: BrokerId) -> Arc<Self> {
        Arc::new(Self {
            transport,
            broker_id,
            wants_fence: AtomicBool::new(false),
            actor: OnceLock::new(),
            broker_epoch: AtomicI64::new(-1),
            correlation_id: AtomicI32::new(0),
            compares_logs: AtomicBool::new(false),
        })
    }

    /// Whether the controller of the last heartbeat compares logs. Only such a one holds an election when a LOST replica returns.
    pub fn compares_logs(&self) -> bool {
        self.compares_logs.load(Ordering::Relaxed)
    }

    /// Records that from a heartbeat.
    pub fn set_compares_logs(&self, compares_logs: bool) {
        self.compares_logs.store(compares_logs, Ordering::Relaxed);
    }

    /// The epoch of this broker's registration, once it has one.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        BrokerEpoch::from_wire(self.broker_epoch.load(Ordering::Acquire))
    }

    /// Records a registration.
    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.broker_epoch.store(epoch.0, Ordering::Release);
    }

    /// See [`ControllerTransport::api_versions`].
    pub fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        self.transport.api_versions()
    }

    /// See [`ControllerTransport::lacks_majority`].
    pub fn lacks_majority(&self) -> bool {
        self.transport.lacks_majority()
    }

    /// Whether the controller that has last responded is on another node.
    pub fn is_remote(&self) -> bool {
        self.api_versions().is_some()
    }

    /// Sends a request of the broker's own, in the highest version up to `max_version` that the controller supports.
    ///
    /// # Errors
    /// REQUEST_TIMED_OUT if no active controller responds within 60 s, and those of the transport.
    pub async fn call<'r, M>(&self, max_version: i16, request: M) -> Result<Response, ErrorCode>
    where
        M: Message<'r> + Request,
    {
        retry(async || {
            let response = self.exchange(M::KEY, max_version, |frame, version| request.encode(frame, version)).await?;
            let mut is_inactive = false;
            let body: M::Response<'_> = response.decode()?;
            body.for_each_error_code(&mut |code| is_inactive |= code == ErrorCode::NOT_CONTROLLER.0);
            drop(body);
            if is_inactive { Err(ErrorCode::NOT_CONTROLLER) } else { Ok(response) }
        })
        .await
        .inspect(|response| self.audit(response, &|body| request.encode(body, response.version)))
    }

    /// Records a change of the broker's own. Milena's controller on another node does that itself, as for any direct client.
    fn audit(&self, response: &Response, encode: &dyn Fn(&mut Writer) -> Result<(), EncodeError>) {
        let Some(actor) = self.actor.get().filter(|_| is_audited(response.key)) else { return };
        let is_remote_milena = self.is_remote() && self.compares_logs();
        let mut body = Writer::new();
        if !is_remote_milena && encode(&mut body).is_ok() {
            let audited = AuditedRequest::new(actor, (response.key, response.version), None, &body.into_bytes());
            audited.end_automatic(Ok(response.frame()));
        }
    }

    /// Like [`call`](Self::call) without retries. `request` builds the request for the chosen version.
    ///
    /// # Errors
    /// The errors of the transport.
    pub async fn call_once<'r, M>(&self, max_version: i16, request: impl Fn(i16) -> M) -> Result<Response, ErrorCode>
    where
        M: Message<'r> + Request,
    {
        self.exchange(M::KEY, max_version, |frame, version| request(version).encode(frame, version)).await
    }

    /// Creates topics with the broker's own rights.
    pub fn create_topics<'a>(
        &'a self,
        request: CreateTopicsRequest<'a>,
    ) -> LocalBoxFuture<'a, Result<Response, ErrorCode>> {
        Box::pin(self.call(CREATE_TOPICS_VERSION, request))
    }

    /// Creates a topic with the broker's own rights. An existing one is no error.
    pub async fn create_topic(&self, topic: CreatableTopic<'_>) -> Result<(), ErrorCode> {
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: CREATE_TIMEOUT_MS,
            validate_only: false,
            ..Default::default()
        };
        let response = self.create_topics(request).await?;
        let code = response.decode().ok().and_then(|it: CreateTopicsResponse<'_>| Some(it.topics.first()?.error_code));
        match code.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, ErrorCode) {
            ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS => Ok(()),
            code => Err(code),
        }
    }

    /// Sends a client's request in an Envelope (KIP-590), with the client's principal and address.
    ///
    /// # Errors
    /// The errors of [`call`](Self::call), or the Envelope's error code.
    pub fn forward<'a>(&'a self, call: &'a Call<'_>) -> LocalBoxFuture<'a, Result<Response, ErrorCode>> {
        Box::pin(self.send_envelope(call))
    }

    async fn send_envelope(&self, call: &Call<'_>) -> Result<Response, ErrorCode> {
        let (key, version) = (call.header.key, call.header.version);
        let header = header(key, version, call.header.correlation_id, call.header.client_id.as_deref())?.into_bytes();
        let address = match call.session.peer.remote.ip() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let principal = call.session.principal.as_ref().map(encode_principal).transpose()?;
        let envelope = |_| EnvelopeRequest {
            request_data: [&header, call.body].concat().into(),
            request_principal: principal.as_deref().map(Into::into),
            client_host_address: address.as_slice().into(),
        };
        retry(async || {
            let response = self.call_once(0, envelope).await?;
            let envelope: EnvelopeResponse<'_> = response.decode()?;
            check(envelope.error_code)?;
            let inner = envelope.response_data.ok_or(ErrorCode::CORRUPT_MESSAGE)?;
            Ok(Response { bytes: inner.into_owned(), key, version })
        })
        .await
    }

    /// Sends one request. If a new connection shows that the controller has other versions, it is encoded again.
    async fn exchange(
        &self,
        key: ApiKey,
        max_version: i16,
        encode: impl Fn(&mut Writer, i16) -> Result<(), EncodeError>,
    ) -> Result<Response, ErrorCode> {
        let choose_version = || {
            let common = self.api_versions().and_then(|supported| supported.highest(key, &(0..=max_version)).ok());
            common.unwrap_or(max_version)
        };
        loop {
            let (version, correlation_id) = (choose_version(), self.correlation_id.fetch_add(1, Ordering::Relaxed));
            let mut frame = header(key, version, correlation_id, Some(&self.broker_id.to_string()))?;
            encode(&mut frame, version).map_err(invalid)?;
            match self.transport.send(frame.into_bytes()).await {
                Err(ErrorCode::UNSUPPORTED_VERSION) if choose_version() != version => {}
                result => return result.map(|bytes| Response { bytes, key, version }),
            }
        }
    }
}

/// Repeats `attempt` while it fails with NOT_CONTROLLER. The transport bounds the first attempt.
async fn retry(attempt: impl AsyncFn() -> Result<Response, ErrorCode>) -> Result<Response, ErrorCode> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut result = attempt().await;
    while matches!(result, Err(ErrorCode::NOT_CONTROLLER)) {
        let again = async {
            sleep(RETRY_BACKOFF).await;
            attempt().await
        };
        result = timeout_at(deadline, again).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT));
    }
    result
}

fn header(key: ApiKey, version: i16, correlation_id: i32, client_id: Option<&str>) -> Result<Writer, ErrorCode> {
    let (request_api_key, client_id) = (key.0, client_id.map(Into::into));
    let header = RequestHeader { request_api_key, request_api_version: version, correlation_id, client_id };
    let mut writer = Writer::new();
    header.encode(&mut writer, request_header_version(key, version).unwrap_or(1)).map_err(invalid)?;
    Ok(writer)
}

fn encode_principal(principal: &Principal) -> Result<Vec<u8>, ErrorCode> {
    let data = DefaultPrincipalData {
        r#type: principal.kind.as_ref().into(),
        name: principal.name.as_ref().into(),
        token_authenticated: principal.is_token,
    };
    let mut writer = Writer::new();
    framing::encode_prefixed(&mut writer, 0, &data).map_err(invalid)?;
    Ok(writer.into_bytes())
}

fn invalid(_: EncodeError) -> ErrorCode {
    ErrorCode::INVALID_REQUEST
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};

    use super::testing::Scripted;
    use super::*;

    /// The outcome of a call, if the controller fails in these ways and then keeps to the last one.
    async fn call(script: &'static [Result<ErrorCode, ErrorCode>]) -> (Result<i16, ErrorCode>, Duration) {
        let (attempts, start) = (AtomicI32::new(0), Instant::now());
        let controller = Scripted::new(move |_| {
            let next = script[(attempts.fetch_add(1, Ordering::Relaxed) as usize).min(script.len() - 1)];
            next.map(|error| AllocateProducerIdsResponse { error_code: error.0, ..Default::default() })
        });
        let response =
            ControllerChannel::new(controller, BrokerId(1)).call(0, AllocateProducerIdsRequest::default()).await;
        (response.map(|it| it.decode::<AllocateProducerIdsResponse>().unwrap().error_code), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_retried_until_an_active_controller_responds() {
        use ErrorCode as E;
        let fail_over = &[Err(E::NOT_CONTROLLER), Ok(E::NOT_CONTROLLER), Ok(E::STALE_BROKER_EPOCH)];
        assert_eq!(call(fail_over).await, (Ok(E::STALE_BROKER_EPOCH.0), 2 * RETRY_BACKOFF));
        assert_eq!(call(&[Ok(E::NOT_CONTROLLER)]).await, (Err(E::REQUEST_TIMED_OUT), RETRY_TIMEOUT));
        for error in [&[Err(E::NETWORK_EXCEPTION)], &[Err(E::UNSUPPORTED_VERSION)]] {
            assert_eq!(call(error).await, (error[0].map(|_| 0), Duration::ZERO));
        }
    }
}
