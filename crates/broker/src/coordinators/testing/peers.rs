//! Other brokers, played by the test over in-memory streams. Broker 3 has the API versions of Kafka 3.9.

use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::ApiVersionsResponse;
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::{ApiKey, Message, Writer};
use milena_rpc::{Connecting, Connector, plain_transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};

/// Passes the requests for the brokers 2 and 3 to the test.
#[derive(Debug)]
pub(super) struct Peers(pub(super) [mpsc::UnboundedSender<ReceivedRequest>; 2]);

/// A request to another broker. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct ReceivedRequest {
    frame: Vec<u8>,
    response: oneshot::Sender<Vec<u8>>,
}

impl ReceivedRequest {
    pub(crate) fn version(&self) -> i16 {
        decode_request_header(&self.frame).unwrap().0.request_api_version
    }

    pub(crate) fn decode<'r, M: Message<'r>>(&'r self) -> M {
        let (header, mut body) = decode_request_header(&self.frame).unwrap();
        assert_eq!(Some(header.request_api_key), M::API_KEY);
        M::decode(&mut body, header.request_api_version).unwrap()
    }

    pub(crate) fn respond<'r>(self, response: &impl Message<'r>) {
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
        let (requests, max_marker_version) = match host {
            "broker2" => (self.0[0].clone(), 2),
            "broker3" => (self.0[1].clone(), 1),
            _ => panic!("a connection to {host}"),
        };
        let (ours, theirs) = duplex(1 << 16);
        tokio::spawn(serve(theirs, requests, max_marker_version));
        Box::pin(async { Ok(plain_transport(ours)) })
    }
}

async fn serve(
    mut stream: DuplexStream,
    requests: mpsc::UnboundedSender<ReceivedRequest>,
    max_marker_version: i16,
) -> Option<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
        stream.read_exact(&mut frame).await.ok()?;
        let response = if decode_request_header(&frame).unwrap().0.request_api_key == ApiKey::API_VERSIONS.0 {
            let apis = [
                (ApiKey::WRITE_TXN_MARKERS, max_marker_version),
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
