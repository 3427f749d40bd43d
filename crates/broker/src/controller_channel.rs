//! The broker's only way to the controller. It carries encoded Kafka requests, so a node that is also the controller runs
//! the same code as one that is not.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicI64, Ordering};

use milena_api::{Call, Principal};
use milena_protocol::messages::{DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse, RequestHeader};
use milena_protocol::{ApiKey, EncodeError, ErrorCode, Message, Reader, Writer, framing, request_header_version};
use milena_types::{BrokerEpoch, BrokerId};

/// The response frame to a request, or the reason why there is none.
pub type TransportFuture<'t> = Pin<Box<dyn Future<Output = Result<Vec<u8>, ErrorCode>> + 't>>;

/// Delivers requests to the active controller.
pub trait ControllerTransport: Send + Sync {
    /// Sends a request frame. Neither it nor the response frame has a size prefix.
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_>;
}

/// Sends this broker's requests to the controller.
pub(crate) struct ControllerChannel {
    transport: Arc<dyn ControllerTransport>,
    /// This broker's id.
    pub broker_id: BrokerId,
    broker_epoch: AtomicI64,
    correlation_id: AtomicI32,
}

/// An encoded response of the controller.
pub(crate) struct Response {
    bytes: Vec<u8>,
    key: ApiKey,
    version: i16,
}

impl Response {
    /// The header and the body.
    pub(crate) fn frame(&self) -> &[u8] {
        &self.bytes
    }

    /// Decodes the body.
    ///
    /// # Errors
    /// CORRUPT_MESSAGE.
    pub(crate) fn decode<'r, M: Message<'r>>(&'r self) -> Result<M, ErrorCode> {
        let body = framing::decode_response_header(self.frame(), self.key, self.version).map(|(_, body)| body);
        body.and_then(|mut body: Reader<'r>| M::decode(&mut body, self.version)).map_err(|_| ErrorCode::CORRUPT_MESSAGE)
    }
}

/// Turns the top-level error code of a response into a result.
pub(crate) fn check(error_code: i16) -> Result<(), ErrorCode> {
    if error_code == ErrorCode::NONE.0 { Ok(()) } else { Err(ErrorCode(error_code)) }
}

impl ControllerChannel {
    pub(crate) fn new(transport: Arc<dyn ControllerTransport>, broker_id: BrokerId) -> Arc<Self> {
        Arc::new(Self { transport, broker_id, broker_epoch: AtomicI64::new(-1), correlation_id: AtomicI32::new(0) })
    }

    /// The epoch of this broker's registration, once it has one.
    pub(crate) fn broker_epoch(&self) -> Option<BrokerEpoch> {
        BrokerEpoch::from_wire(self.broker_epoch.load(Ordering::Acquire))
    }

    pub(crate) fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.broker_epoch.store(epoch.0, Ordering::Release);
    }

    /// Sends a request of the broker's own.
    ///
    /// # Errors
    /// Those of the transport.
    pub(crate) async fn call<'r, M: Message<'r>>(&self, version: i16, request: M) -> Result<Response, ErrorCode> {
        let key = ApiKey(M::API_KEY.expect("a request has an API key"));
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed);
        let mut frame = header(key, version, correlation_id, Some(&self.broker_id.to_string()))?;
        request.encode(&mut frame, version).map_err(invalid)?;
        drop(request);
        let bytes = self.transport.send(frame.into_bytes()).await?;
        Ok(Response { bytes, key, version })
    }

    /// Sends a client's request in an Envelope (KIP-590), with the client's principal and address.
    ///
    /// # Errors
    /// Those of the transport, or the Envelope's error code.
    pub(crate) async fn forward(&self, call: &Call<'_>) -> Result<Response, ErrorCode> {
        let (key, version) = (call.header.key, call.header.version);
        let mut frame =
            header(key, version, call.header.correlation_id, call.header.client_id.as_deref())?.into_bytes();
        frame.extend_from_slice(call.body);
        let address = match call.session.peer.remote.ip() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let principal = call.session.principal.as_ref().map(encode_principal).transpose()?;
        let envelope = EnvelopeRequest {
            request_data: frame.into(),
            request_principal: principal.map(Into::into),
            client_host_address: address.into(),
        };
        let response = self.call(0, envelope).await?;
        let envelope: EnvelopeResponse<'_> = response.decode()?;
        check(envelope.error_code)?;
        let inner = envelope.response_data.ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        Ok(Response { bytes: inner.into_owned(), key, version })
    }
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
        token_authenticated: false,
    };
    let mut writer = Writer::new();
    framing::encode_prefixed(&mut writer, 0, &data).map_err(invalid)?;
    Ok(writer.into_bytes())
}

fn invalid(_: EncodeError) -> ErrorCode {
    ErrorCode::INVALID_REQUEST
}
