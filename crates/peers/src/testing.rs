//! Other brokers, played by the test over in-memory streams. Broker 3 has the API versions of Kafka 3.9.

use std::time::Duration;

use milena_io::Clock;
use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::ApiVersionsResponse;
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::{ApiKey, Message, Writer};
use milena_rpc::{Connecting, Connector, plain_transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The time of tokio's paused clock since this instant.
#[derive(Debug)]
pub struct PausedClock(pub Instant);

impl Clock for PausedClock {
    fn now_ms(&self) -> i64 {
        i64::try_from(self.monotonic().as_millis()).unwrap()
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Passes the requests for the brokers 2 and 3 to the test.
#[derive(Debug)]
pub struct Peers(pub [mpsc::UnboundedSender<ReceivedRequest>; 2]);

/// A request to another broker. Dropping it closes the connection.
#[derive(Debug)]
pub struct ReceivedRequest {
    frame: Vec<u8>,
    response: oneshot::Sender<Vec<u8>>,
}

impl ReceivedRequest {
    /// The request's API version.
    pub fn version(&self) -> i16 {
        decode_request_header(&self.frame).unwrap().0.request_api_version
    }

    /// The request's body.
    pub fn decode<'r, M: Message<'r>>(&'r self) -> M {
        let (header, mut body) = decode_request_header(&self.frame).unwrap();
        assert_eq!(Some(header.request_api_key), M::API_KEY);
        M::decode(&mut body, header.request_api_version).unwrap()
    }

    /// Sends the response.
    pub fn respond<'r>(self, response: &impl Message<'r>) {
        self.response.send(encode(&self.frame, response)).unwrap();
    }
}

fn encode<'r>(request: &[u8], response: &impl Message<'r>) -> Vec<u8> {
    let (header, mut writer) = (decode_request_header(request).unwrap().0, Writer::new());
    encode_response(&mut writer, header.correlation_id, header.request_api_version, response).unwrap();
    writer.into_bytes()
}

impl Connector for Peers {
    fn connect<'a>(&'a self, host: &'a str, _: u16) -> Connecting<'a> {
        let (requests, is_old) = match host {
            "broker2" => (self.0[0].clone(), false),
            "broker3" => (self.0[1].clone(), true),
            _ => panic!("a connection to {host}"),
        };
        let (ours, theirs) = duplex(1 << 16);
        tokio::spawn(serve(theirs, requests, is_old));
        Box::pin(async { Ok(plain_transport(ours)) })
    }
}

async fn serve(mut stream: DuplexStream, requests: mpsc::UnboundedSender<ReceivedRequest>, is_old: bool) -> Option<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
        stream.read_exact(&mut frame).await.ok()?;
        let response = if decode_request_header(&frame).unwrap().0.request_api_key == ApiKey::API_VERSIONS.0 {
            let apis = [
                (ApiKey::WRITE_TXN_MARKERS, if is_old { 1 } else { 2 }),
                (ApiKey::PRODUCE, if is_old { 11 } else { 13 }),
                (ApiKey::FETCH, 17),
                (ApiKey::LIST_OFFSETS, 9),
                (ApiKey::ADD_PARTITIONS_TO_TXN, 5),
                (ApiKey::DELETE_SHARE_GROUP_STATE, 0),
            ];
            let apis = apis.map(|(key, max_version)| ApiVersion { api_key: key.0, min_version: 0, max_version });
            encode(&frame, &ApiVersionsResponse { api_keys: apis.into(), ..Default::default() })
        } else {
            let (response, receive) = oneshot::channel();
            requests.send(ReceivedRequest { frame, response }).ok()?;
            receive.await.ok()?
        };
        stream.write_all(&response).await.ok()?;
    }
}
