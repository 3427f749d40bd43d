//! Connections to remembered addresses, where another node may answer by now.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use milena_protocol::{ApiKey, ErrorCode, Message, Writer};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

use crate::ExpectedNode::{self, Always, IfRemembered};
use crate::{Addresses, Connecting, Connector, Locating, Peer, Resolving, RpcError, plain_transport};

const LOOKUP_TIME: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// An address is `silent`, `refusing`, `old` for a node without version 5, or the cluster and id of its node.
#[derive(Debug)]
struct Hosts {
    remembered: Option<&'static str>,
    /// The answer after [`LOOKUP_TIME`]; `None` if the lookup hangs.
    fresh: Option<&'static str>,
    last_tried: Mutex<String>,
}

impl Connector for Hosts {
    fn locate<'a>(&'a self, _: &'a str) -> Locating<'a> {
        let lookup: Resolving<'a> = Box::pin(async {
            sleep(if self.fresh.is_some() { LOOKUP_TIME } else { 100 * TIMEOUT }).await;
            Ok(Vec::from_iter(self.fresh.map(str::to_owned)))
        });
        Box::pin(async {
            match self.remembered {
                Some(ip) => Ok(Addresses { ips: vec![ip.to_owned()], next_answer: Some(lookup) }),
                None => lookup.await.map(Addresses::fresh),
            }
        })
    }

    fn cluster_id(&self) -> Option<&str> {
        Some("ours")
    }

    fn connect<'a>(&'a self, ip: &'a str, _: u16) -> Connecting<'a> {
        *self.last_tried.lock() = ip.to_owned();
        Box::pin(async move {
            match ip {
                "silent" => std::future::pending().await,
                "refusing" => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => {
                    let (ours, theirs) = duplex(1 << 16);
                    tokio::spawn(serve(theirs, ip.to_owned()));
                    Ok(plain_transport(ours))
                }
            }
        })
    }
}

async fn serve(mut stream: DuplexStream, identity: String) -> io::Result<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        let (header, mut body) = decode_request_header(&frame).unwrap();
        let version = header.request_api_version;
        let request = ApiVersionsRequest::decode(&mut body, version).unwrap();

        let max_version = if identity == "old" { 4 } else { 5 };
        let (version, error) = match request.cluster_id {
            _ if version > max_version => (0, ErrorCode::UNSUPPORTED_VERSION),
            Some(id) if format!("{id} {}", request.node_id) != identity => (version, ErrorCode::REBOOTSTRAP_REQUIRED),
            _ => (version, ErrorCode::NONE),
        };
        let api_keys = vec![ApiVersion { api_key: ApiKey::API_VERSIONS.0, min_version: 0, max_version }];
        let response = ApiVersionsResponse { error_code: error.0, api_keys, ..Default::default() };
        let mut writer = Writer::new();
        encode_response(&mut writer, 0, version, &response).unwrap();
        stream.write_all(&writer.into_bytes()).await?;
    }
}

/// The address that was connected to or the kind of the error, and the time that it took.
async fn connect(
    expected: ExpectedNode,
    remembered: Option<&'static str>,
    fresh: Option<&'static str>,
) -> (Result<String, io::ErrorKind>, Duration) {
    let hosts = Arc::new(Hosts { remembered, fresh, last_tried: Mutex::default() });
    let mut peer = Peer::new(hosts.clone(), "test".into(), TIMEOUT);
    peer.set_expected_node(Some(expected));

    let start = Instant::now();
    let result = match peer.connect("host", 1).await {
        Ok(_) => Ok(hosts.last_tried.lock().clone()),
        Err(RpcError::Connect { source, .. }) => Err(source.kind()),
        Err(error) => panic!("{error}"),
    };
    (result, start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn the_outcome_at_a_remembered_address_does_not_wait_for_the_lookup() {
    for ip in ["ours 1", "old"] {
        assert_eq!(connect(Always(1), Some(ip), None).await, (Ok(ip.into()), Duration::ZERO));
    }
    let refused = (Err(io::ErrorKind::ConnectionRefused), Duration::ZERO);
    assert_eq!(connect(Always(1), Some("refusing"), None).await, refused);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_moved_is_reached_as_soon_as_the_lookup_ends() {
    for expected in [Always(1), IfRemembered(1)] {
        for former in ["silent", "ours 2", "theirs 1"] {
            assert_eq!(connect(expected, Some(former), Some("ours 1")).await, (Ok("ours 1".into()), LOOKUP_TIME));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn another_node_is_accepted_only_at_a_fresh_address_and_by_a_caller_that_checks_itself() {
    for other in ["ours 2", "theirs 1"] {
        assert_eq!(connect(IfRemembered(1), Some(other), None).await, (Err(io::ErrorKind::Other), TIMEOUT));
        for remembered in [None, Some(other)] {
            assert_eq!(connect(Always(1), remembered, Some(other)).await.0, Err(io::ErrorKind::Other));
            assert_eq!(connect(IfRemembered(1), remembered, Some(other)).await.0, Ok(other.into()));
        }
    }
}
