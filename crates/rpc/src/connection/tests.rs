//! The contract between a connection and the caller that spawns its driver. The client's tests cover the rest.

mod remembered;

use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::{
    ApiVersionsResponse, ListGroupsRequest, ListGroupsResponse, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Message};
use milena_security::sasl::{AwsIdentity, AwsKeys, set_aws_finder};
use milena_security::{ClientSecurity, Properties, Protocol, SecurityError};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::transport::{Connecting, plain_transport};

const TIMEOUT: Duration = Duration::from_secs(30);
const CONFIG: ConnectionConfig<'_> = ConnectionConfig {
    client_id: "test",
    handshake_id: None,
    tries_older_versions: false,
    expected_node: None,
    setup_timeout: TIMEOUT,
    max_idle: TIMEOUT.saturating_mul(10),
    max_response: 1000,
    max_throttle: TIMEOUT,
};

/// Hands out one prepared stream.
#[derive(Debug)]
struct Pipe(Mutex<Option<DuplexStream>>);

impl Connector for Pipe {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        assert_eq!((host, port), ("node", 1));
        Box::pin(async { Ok(plain_transport(self.0.lock().take().expect("there is one attempt"))) })
    }
}

/// Reads one request and responds in its version.
async fn respond<'a>(peer: &mut DuplexStream, response: &impl Message<'a>) {
    let mut frame = vec![0; peer.read_u32().await.unwrap() as usize];
    peer.read_exact(&mut frame).await.unwrap();
    let (header, _) = decode_request_header(&frame).unwrap();
    assert_eq!(header.client_id.as_deref(), Some("test"));
    let mut writer = Writer::new();
    encode_response(&mut writer, header.correlation_id, header.request_api_version, response).unwrap();
    peer.write_all(&writer.into_bytes()).await.unwrap();
}

/// Opens a connection to a peer that supports ListGroups up to version 3.
async fn open(code: ErrorCode) -> (Result<(Connection, impl Future<Output = RpcError>), RpcError>, DuplexStream) {
    milena_testkit::wait::arm_watchdog();

    let (ours, mut peer) = duplex(1 << 16);
    let pipe = Pipe(Mutex::new(Some(ours)));
    let api_keys = vec![ApiVersion { api_key: ApiKey::LIST_GROUPS.0, min_version: 0, max_version: 3 }];
    let versions = ApiVersionsResponse { error_code: code.0, api_keys, ..Default::default() };
    let opened = tokio::join!(
        Connection::open(&pipe, "node", 1, CONFIG, &ConnectionMetrics::noop),
        respond(&mut peer, &versions)
    )
    .0;
    (opened, peer)
}

#[tokio::test(start_paused = true)]
async fn the_driver_serves_requests_and_returns_the_timeout_that_closed_it() {
    let (opened, mut peer) = open(ErrorCode::NONE).await;
    let (connection, driver) = opened.unwrap();
    let driver = tokio::spawn(driver);
    let version = connection.versions().highest(ApiKey::LIST_GROUPS, &(0..=i16::MAX)).unwrap();
    assert_eq!(version, 3);
    let request = ListGroupsRequest::default();
    let first = connection.send(&request, version, TIMEOUT).await.unwrap();
    let second = connection.send(&request, version, TIMEOUT).await.unwrap();
    respond(&mut peer, &ListGroupsResponse { error_code: 7, ..Default::default() }).await;
    assert_eq!(first.await.unwrap().decode().unwrap().error_code, 7);
    assert!(matches!(second.await, Err(RpcError::Timeout { after: TIMEOUT, .. })));
    assert!(matches!(driver.await.unwrap(), RpcError::Timeout { address, .. } if &*address == "node:1"));
}

#[tokio::test(start_paused = true)]
async fn dropping_the_driver_closes_the_connection_and_fails_pending_requests() {
    let (opened, mut peer) = open(ErrorCode::NONE).await;
    let (connection, driver) = opened.unwrap();
    let pending = connection.send(&ListGroupsRequest::default(), 0, TIMEOUT).await.unwrap();
    drop(driver);
    assert!(matches!(pending.await, Err(RpcError::Disconnected { .. })));
    assert!(connection.is_closed() && peer.read_u8().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_error_code_in_api_versions_fails_the_handshake() {
    let (opened, _peer) = open(ErrorCode::INVALID_REQUEST).await;
    assert!(matches!(opened, Err(RpcError::Code(ErrorCode::INVALID_REQUEST))));
}

/// Each connection gets one ListGroups response, with its number as the error code, and is then closed.
#[derive(Debug, Default)]
struct OneResponseEach(AtomicI32);

impl Connector for OneResponseEach {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        let (ours, mut peer) = duplex(1 << 16);
        let error_code = self.0.fetch_add(1, Ordering::Relaxed) as i16;
        tokio::spawn(async move {
            let api_keys = vec![ApiVersion { api_key: ApiKey::LIST_GROUPS.0, min_version: 0, max_version: 3 }];
            respond(&mut peer, &ApiVersionsResponse { api_keys, ..Default::default() }).await;
            respond(&mut peer, &ListGroupsResponse { error_code, ..Default::default() }).await;
        });
        Box::pin(async { Ok(plain_transport(ours)) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_negotiates_the_version_and_reconnects_after_the_node_closed_the_connection() {
    let mut peer = crate::Peer::new(Arc::new(OneResponseEach::default()), "test".into(), TIMEOUT);
    let request = ListGroupsRequest::default();
    for (number, max_version, version) in [(0, 2, 2), (1, 5, 3)] {
        let response = peer.call("node", 1, &request, max_version).await.unwrap();
        assert_eq!((response.decode().unwrap().error_code, response.version()), (number, version));
    }
    let mut frame = Writer::new();
    request.encode_request(&mut frame, 77, Some("test"), 0).unwrap();
    let response = peer.call_frame("node", 1, frame.into_bytes()[4..].to_vec()).await.unwrap();
    assert_eq!(response[..6], [0, 0, 0, 77, 0, 2]);
}

/// A connected peer, and the node's end of a stream that takes a few bytes at a time.
async fn connected_peer() -> (crate::Peer, DuplexStream) {
    milena_testkit::wait::arm_watchdog();

    let (ours, mut node) = duplex(8);
    let mut peer = crate::Peer::new(Arc::new(Pipe(Mutex::new(Some(ours)))), "test".into(), TIMEOUT);
    let api_keys = vec![ApiVersion { api_key: ApiKey::LIST_GROUPS.0, min_version: 1, max_version: 3 }];
    let versions = ApiVersionsResponse { api_keys, ..Default::default() };
    tokio::join!(peer.connect("node", 1), respond(&mut node, &versions)).0.unwrap();
    (peer, node)
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_peer_has_the_whole_timeout_and_only_a_failed_exchange_closes_the_connection() {
    let (mut peer, mut node) = connected_peer().await;
    let request = ListGroupsRequest::default();
    assert!(matches!(peer.call("node", 1, &request, 0).await, Err(RpcError::UnsupportedVersion { .. })));
    for _ in 0..3 {
        let slowly = async {
            tokio::time::sleep(TIMEOUT * 9 / 10).await;
            respond(&mut node, &ListGroupsResponse::default()).await;
        };
        tokio::join!(peer.call("node", 1, &request, 3), slowly).0.unwrap();
    }
    let started = tokio::time::Instant::now();
    assert!(matches!(peer.call("node", 1, &request, 3).await, Err(RpcError::Timeout { after: TIMEOUT, .. })));
    assert_eq!(started.elapsed(), TIMEOUT);
    assert!(node.write_u8(0).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_peer_closes_the_connection_when_a_call_is_cancelled() {
    let (mut peer, mut node) = connected_peer().await;
    let request = ListGroupsRequest::default();
    assert!(tokio::time::timeout(TIMEOUT / 2, peer.call("node", 1, &request, 3)).await.is_err());
    assert!(node.write_u8(0).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_peer_rejects_the_response_to_another_request() {
    let (mut peer, mut node) = connected_peer().await;
    let wrongly = async {
        node.read_exact(&mut [0; 12]).await.unwrap();
        node.write_all(&[0, 0, 0, 4, 0, 0, 0, 9]).await.unwrap();
    };
    let error = tokio::join!(biased; peer.call_frame("node", 1, vec![0; 8]), wrongly).0.unwrap_err();
    assert!(error.to_string().contains(driver::BAD_CORRELATION_ID), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_peer_renews_its_sasl_session_before_a_call() {
    let (ours, mut node) = duplex(1 << 16);
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b;";
    let properties = Properties::from_iter([("sasl.mechanism", "PLAIN"), ("sasl.jaas.config", jaas)]);
    let security = move || ClientSecurity::new(Protocol { tls: false, sasl: true }, &properties);
    let connector = crate::SecuredConnector { inner: Box::new(Pipe(Mutex::new(Some(ours)))), security };
    let mut peer = crate::Peer::new(Arc::new(connector), "test".into(), TIMEOUT);
    let serve = async {
        let supported = |key: ApiKey| ApiVersion { api_key: key.0, min_version: 0, max_version: 2 };
        let api_keys = [ApiKey::LIST_GROUPS, ApiKey::SASL_AUTHENTICATE].map(supported).into();
        respond(&mut node, &ApiVersionsResponse { api_keys, ..Default::default() }).await;
        for error_code in 1..=2 {
            respond(&mut node, &SaslHandshakeResponse::default()).await;
            respond(&mut node, &SaslAuthenticateResponse { session_lifetime_ms: 1000, ..Default::default() }).await;
            respond(&mut node, &ListGroupsResponse { error_code, ..Default::default() }).await;
        }
    };
    let call = async {
        for error_code in 1..=2 {
            let response = peer.call("node", 1, &ListGroupsRequest::default(), 2).await.unwrap();
            assert_eq!(response.decode().unwrap().error_code, error_code);
            tokio::time::sleep(2 * TIMEOUT).await;
        }
    };
    tokio::join!(serve, call);
}

struct DummyIdentity;

impl AwsIdentity for DummyIdentity {
    fn keys(&self) -> io::Result<AwsKeys> {
        Ok(AwsKeys { id: "dummy".into(), secret: "dummy".into(), session_token: None })
    }

    fn region(&self) -> Option<&str> {
        Some("eu-west-1")
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_renewal_or_a_throttled_login_at_msk_only_loses_the_connection() {
    milena_testkit::wait::arm_watchdog();
    set_aws_finder(|_| Ok(Box::new(DummyIdentity)));
    let properties = Properties::from_iter([
        ("sasl.mechanism", "OAUTHBEARER"),
        ("sasl.jaas.config", "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;"),
        ("sasl.login.callback.handler.class", "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"),
    ]);
    let security = ClientSecurity::new(Protocol { tls: false, sasl: true }, &properties);

    for (is_renewal, message, is_lost) in [
        (false, None, false),
        (false, Some("[446c81dc]: Access denied"), false),
        (false, Some("[446c81dc]: Too many connects"), true),
        (true, None, true),
    ] {
        let (ours, mut node) = duplex(1 << 16);
        let security = security.clone();
        let inner = Box::new(Pipe(Mutex::new(Some(ours))));
        let connector = crate::SecuredConnector { inner, security: move || security.clone() };
        let mut peer = crate::Peer::new(Arc::new(connector), "test".into(), TIMEOUT);

        let serve = async {
            let supported = |key: ApiKey| ApiVersion { api_key: key.0, min_version: 0, max_version: 2 };
            let api_keys = [ApiKey::LIST_GROUPS, ApiKey::SASL_AUTHENTICATE].map(supported).into();
            respond(&mut node, &ApiVersionsResponse { api_keys, ..Default::default() }).await;
            if is_renewal {
                respond(&mut node, &SaslHandshakeResponse::default()).await;
                respond(&mut node, &SaslAuthenticateResponse { session_lifetime_ms: 1000, ..Default::default() }).await;
            }
            let error_code = ErrorCode::SASL_AUTHENTICATION_FAILED.0;
            let error_message = message.map(Into::into);
            respond(&mut node, &SaslHandshakeResponse::default()).await;
            respond(&mut node, &SaslAuthenticateResponse { error_code, error_message, ..Default::default() }).await;
        };
        let call = async {
            peer.connect("node", 1).await?;
            tokio::time::sleep(TIMEOUT).await;
            peer.call("node", 1, &ListGroupsRequest::default(), 2).await.map(drop)
        };

        match tokio::join!(serve, call).1.unwrap_err() {
            RpcError::Disconnected { .. } if is_lost => {}
            RpcError::Authentication { .. } if !is_lost => {}
            other => panic!("{other:?}, with is_renewal={is_renewal} and {message:?}"),
        }
    }
}

/// Has a login, and must not be asked for a stream.
#[derive(Debug)]
struct LoginOnly(Properties);

impl Connector for LoginOnly {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        panic!("there is no token yet")
    }

    fn security(&self) -> Result<ClientSecurity, SecurityError> {
        ClientSecurity::new(Protocol { tls: false, sasl: true }, &self.0)
    }
}

#[tokio::test]
async fn the_first_token_is_requested_before_the_setup_begins() {
    milena_testkit::wait::arm_watchdog();

    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let jaas =
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required clientId=a clientSecret=b;";
    let connector = LoginOnly(Properties::from_iter([
        ("sasl.mechanism", "OAUTHBEARER"),
        ("sasl.jaas.config", jaas),
        ("sasl.oauthbearer.token.endpoint.url", &*format!("http://{}", silent.local_addr().unwrap())),
        ("sasl.login.read.timeout.ms", "10"),
        ("sasl.login.retry.backoff.max.ms", "0"),
    ]));
    let opened = Connection::open(&connector, "127.0.0.1", 1, CONFIG, &ConnectionMetrics::noop).await;
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("token.endpoint.url: timeout"), "{error}");
}
