use milena_config::Settings;
use milena_io::{SimClock, SimDisk};
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::{ApiVersionsResponse, RequestHeader};
use milena_protocol::{Message, Writer, request_header_version};
use milena_rpc::{Connecting, Connector, plain_transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::*;

const APIS: [ApiKey; 5] = [
    ApiKey::BROKER_HEARTBEAT,
    ApiKey::ALTER_PARTITION,
    ApiKey::ASSIGN_REPLICAS_TO_DIRS,
    ApiKey::ALLOCATE_PRODUCER_IDS,
    ApiKey::ENVELOPE,
];

/// Controllers that support the oldest version of [`APIS`]. The one on the host `silent` responds only to ApiVersions,
/// and nothing listens on the host `down`. A host that is a number responds with that top-level error code.
#[derive(Debug)]
struct Controllers;

impl Connector for Controllers {
    fn connect<'a>(&'a self, host: &'a str, _: u16) -> Connecting<'a> {
        Box::pin(async move {
            if host == "down" {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = duplex(1 << 16);
            tokio::spawn(respond(theirs, host == "silent", host.parse().ok()));
            Ok(plain_transport(ours))
        })
    }
}

fn oldest(key: ApiKey) -> i16 {
    milena_protocol::api_info(key).unwrap().min
}

async fn respond(mut stream: DuplexStream, is_silent: bool, code: Option<i16>) -> io::Result<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        let ((header, _), mut out) = (framing::decode_request_header(&frame).unwrap(), Writer::new());
        if header.request_api_key == ApiKey::API_VERSIONS.0 {
            let api = |key: ApiKey| ApiVersion { api_key: key.0, min_version: 0, max_version: oldest(key) };
            let response = ApiVersionsResponse { api_keys: APIS.map(api).into(), ..Default::default() };
            framing::encode_response(&mut out, header.correlation_id, header.request_api_version, &response).unwrap();
            stream.write_all(&out.into_bytes()).await?;
        } else if let Some(code) = code {
            // The zeros are the header's tagged fields and the throttle time.
            let head = [11, header.correlation_id].map(i32::to_be_bytes).concat();
            stream.write_all(&[&head[..], &[0; 5], &code.to_be_bytes()].concat()).await?;
        } else if !is_silent {
            stream.write_all(&[4, header.correlation_id].map(i32::to_be_bytes).concat()).await?;
        }
    }
}

fn peer() -> PeerController {
    milena_testkit::wait::arm_watchdog();

    let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0);
    PeerController::new(&env.with_connector(Arc::new(Controllers)), &BrokerConfig::load(&Settings::new()).unwrap())
}

/// The outcome of a request, and the time that it took.
async fn send(peer: &PeerController, host: &str, key: ApiKey, version: i16) -> (Response, Duration) {
    let header =
        RequestHeader { request_api_key: key.0, request_api_version: version, correlation_id: 7, client_id: None };
    let (mut frame, start) = (Writer::new(), Instant::now());
    header.encode(&mut frame, request_header_version(key, version).unwrap()).unwrap();
    (peer.send(BrokerId(2), host, 1, frame.into_bytes()).await, start.elapsed())
}

fn at_once() -> (Response, Duration) {
    (Ok(vec![0, 0, 0, 7]), Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_response_delays_no_other_kind_and_times_out() {
    let test = async {
        let peer = peer();
        for stuck in APIS {
            let others = async {
                for key in APIS.into_iter().filter(|key| *key != stuck) {
                    assert_eq!(send(&peer, "up", key, oldest(key)).await, at_once(), "{key} beside {stuck}");
                }
            };
            let (outcome, ()) = tokio::join!(biased; send(&peer, "silent", stuck, oldest(stuck)), others);
            let limit = Duration::from_millis(if stuck == ApiKey::BROKER_HEARTBEAT { 4_500 } else { 30_000 });
            assert_eq!(outcome, (Err(ErrorCode::NOT_CONTROLLER), limit), "{stuck}");
        }
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_frees_its_connection_for_the_next_controller() {
    let test = async {
        let peer = peer();
        assert!(timeout(Duration::from_secs(1), send(&peer, "silent", ApiKey::ENVELOPE, 0)).await.is_err());
        assert_eq!(send(&peer, "down", ApiKey::ENVELOPE, 0).await.0, Err(ErrorCode::NOT_CONTROLLER));
        assert_eq!(send(&peer, "up", ApiKey::ENVELOPE, 0).await, at_once());
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn a_version_that_the_controller_lacks_is_not_sent_and_its_versions_are_learned() {
    let test = async {
        let (peer, key) = (peer(), ApiKey::BROKER_HEARTBEAT);
        assert!(peer.api_versions().is_none());
        assert_eq!(send(&peer, "up", key, 2).await.0, Err(ErrorCode::UNSUPPORTED_VERSION));
        assert_eq!(peer.api_versions().unwrap().highest(key, &(0..=2)).unwrap(), 0);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_connection_on_which_errors_persist_is_replaced() {
    let test = async {
        for (code, expected) in [(ErrorCode::NONE, 1), (ErrorCode::NOT_CONTROLLER, 2)] {
            let peer = peer();
            // Each connection has its own copy of the versions.
            let mut connections = Vec::new();
            for _ in 0..6 {
                send(&peer, &code.0.to_string(), ApiKey::BROKER_HEARTBEAT, 0).await.0.unwrap();
                connections.push(peer.api_versions().unwrap());
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
            connections.dedup_by(|next, last| Arc::ptr_eq(next, last));
            assert_eq!(connections.len(), expected, "{code}");
        }
    };
    LocalSet::new().run_until(test).await;
}
