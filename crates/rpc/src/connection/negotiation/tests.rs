//! Nodes that drop the connection at ApiVersions, because of its version or by accident.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey};
use milena_protocol::messages::{ApiVersionsResponse, SaslAuthenticateResponse, SaslHandshakeResponse};
use milena_protocol::{Message, Writer};
use milena_security::{ClientSecurity, Properties, Protocol};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, ReadBuf, ReadHalf, duplex};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::*;
use crate::transport::{Connecting, plain_transport};
use crate::{Peer, SecuredConnector};

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data");
const FEATURE: &str = "transaction.version";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Ending {
    #[default]
    Close,
    Reset,
    /// A response with UNSUPPORTED_VERSION precedes the close.
    Rejection,
}

#[derive(Debug, Clone, Default)]
struct Node {
    protocol: Protocol,
    /// The newest version of ApiVersions that it responds to.
    served: i16,
    /// The newest version of ApiVersions in its response.
    listed: i16,
    ending: Ending,
    /// How many of the first connections it drops in any version.
    accidents: usize,
    /// The version of the first request of each connection.
    asked: Arc<Mutex<Vec<i16>>>,
}

/// Turns the end of a stream into a reset.
struct Resetting(ReadHalf<DuplexStream>);

impl AsyncRead for Resetting {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buf))?;
        Poll::Ready(if buf.filled().len() > before { Ok(()) } else { Err(ErrorKind::ConnectionReset.into()) })
    }
}

impl Connector for Node {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        let (ours, theirs) = duplex(1 << 16);
        tokio::spawn(self.clone().serve(theirs));

        let (reader, writer) = tokio::io::split(ours);
        let stream: Box<dyn Transport> = match self.ending {
            Ending::Reset => Box::new(tokio::io::join(Resetting(reader), writer)),
            Ending::Close | Ending::Rejection => Box::new(tokio::io::join(reader, writer)),
        };
        Box::pin(async { Ok(stream) })
    }
}

impl Node {
    async fn serve(self, stream: DuplexStream) -> io::Result<()> {
        let mut stream =
            if self.protocol.tls { plain_transport(acceptor().accept(stream).await?) } else { plain_transport(stream) };
        let stream = &mut *stream;

        let version = read(stream, ApiKey::API_VERSIONS).await?;
        self.asked.lock().push(version);
        let is_accident = self.asked.lock().len() <= self.accidents;
        if is_accident || version > self.served {
            if self.ending == Ending::Rejection {
                let error_code = ErrorCode::UNSUPPORTED_VERSION.0;
                write(stream, 0, &ApiVersionsResponse { error_code, ..Default::default() }).await?;
            }
            return Ok(());
        }
        write(stream, version, &self.versions(version)).await?;

        if self.protocol.sasl {
            let version = read(stream, ApiKey::SASL_HANDSHAKE).await?;
            write(stream, version, &SaslHandshakeResponse::default()).await?;
            let version = read(stream, ApiKey::SASL_AUTHENTICATE).await?;
            write(stream, version, &SaslAuthenticateResponse::default()).await?;
        }
        Ok(())
    }

    fn versions(&self, version: i16) -> ApiVersionsResponse<'static> {
        let api = |key: ApiKey, max_version| ApiVersion { api_key: key.0, min_version: 0, max_version };
        let api_keys = vec![api(ApiKey::API_VERSIONS, self.listed), api(ApiKey::SASL_AUTHENTICATE, 2)];
        let feature = FinalizedFeatureKey { name: FEATURE.into(), min_version_level: 2, max_version_level: 2 };
        let finalized_features = if version >= 3 { vec![feature] } else { Vec::new() };
        ApiVersionsResponse { api_keys, finalized_features, ..Default::default() }
    }

    /// A peer as the nodes of a cluster have it.
    fn peer(&self) -> Peer {
        milena_testkit::wait::arm_watchdog();

        let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b;";
        let properties = Properties::from_iter([
            ("sasl.mechanism", "PLAIN"),
            ("sasl.jaas.config", jaas),
            ("ssl.truststore.location", &*format!("{DATA}/ca.crt")),
        ]);
        let security = ClientSecurity::new(self.protocol, &properties);
        let connector = SecuredConnector { inner: Box::new(self.clone()), security: move || security.clone() };
        Peer::new(Arc::new(connector), "test".into(), Duration::from_secs(30))
    }

    async fn connect_client(&self) -> Result<Arc<NodeApiVersions>, RpcError> {
        self.peer().with_older_versions().connect("localhost", 1).await
    }
}

fn acceptor() -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_file(format!("{DATA}/ec.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(format!("{DATA}/ec.key")).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    Arc::new(builder.with_single_cert(vec![certificate], key).unwrap()).into()
}

/// Returns the version of the next request.
async fn read(stream: &mut dyn Transport, expected: ApiKey) -> io::Result<i16> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    let (header, _) = decode_request_header(&frame).unwrap();
    assert_eq!(ApiKey(header.request_api_key), expected);
    Ok(header.request_api_version)
}

async fn write<'a>(stream: &mut dyn Transport, version: i16, response: &(impl Message<'a> + Sync)) -> io::Result<()> {
    let mut writer = Writer::new();
    encode_response(&mut writer, 0, version, response).unwrap();
    stream.write_all(&writer.into_bytes()).await?;
    stream.flush().await
}

fn newest_usable(versions: &NodeApiVersions) -> i16 {
    versions.highest(ApiKey::API_VERSIONS, &(0..=NEWEST)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_drops_a_version_is_asked_in_an_older_one() {
    for name in ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"] {
        for ending in [Ending::Close, Ending::Reset, Ending::Rejection] {
            for (served, asked, level) in [(3, &[4, 3][..], 2), (2, &[4, 3, 0], 0)] {
                let protocol = Protocol::from_name(name).unwrap();
                let node = Node { protocol, served, listed: served, ending, ..Node::default() };

                let versions = node.connect_client().await.unwrap();
                assert_eq!(*node.asked.lock(), asked, "{node:?}");
                assert_eq!(versions.feature(FEATURE), level, "{node:?}");
                assert_eq!(newest_usable(&versions), served, "{node:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_that_a_node_lists_and_drops_twice_is_not_used() {
    for (served, asked) in [(3, &[4, 3, 4][..]), (0, &[4, 3, 0, 4])] {
        let protocol = Protocol { tls: false, sasl: true };
        let node = Node { protocol, served, listed: 5, ..Node::default() };

        let versions = node.connect_client().await.unwrap();
        assert_eq!(*node.asked.lock(), asked);
        assert_eq!(newest_usable(&versions), served);
    }
}

#[tokio::test(start_paused = true)]
async fn accidental_drops_cost_no_version_and_no_feature() {
    for (served, accidents, asked) in
        [(4, 0, &[4][..]), (4, 1, &[4, 3, 4]), (4, 2, &[4, 3, 0, 4]), (3, 2, &[4, 3, 0, 3])]
    {
        let protocol = Protocol { tls: false, sasl: true };
        let node = Node { protocol, served, listed: served, accidents, ..Node::default() };

        let versions = node.connect_client().await.unwrap();
        assert_eq!(*node.asked.lock(), asked);
        assert_eq!(versions.feature(FEATURE), 2);
        assert_eq!(newest_usable(&versions), served);
    }
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_the_next_connection_begins_with_the_newest_version() {
    let node = Node { served: 4, listed: 4, accidents: 3, ..Node::default() };
    let mut peer = node.peer().with_older_versions();

    assert!(matches!(peer.connect("localhost", 1).await, Err(RpcError::Disconnected { .. })));
    peer.connect("localhost", 1).await.unwrap();
    assert_eq!(*node.asked.lock(), [4, 3, 0, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_node_of_the_own_cluster_is_asked_once() {
    let node = Node { served: 4, listed: 4, accidents: 1, ..Node::default() };

    assert!(matches!(node.peer().connect("localhost", 1).await, Err(RpcError::Disconnected { .. })));
    assert_eq!(*node.asked.lock(), [4]);
}
