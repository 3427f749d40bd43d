//! In-process connections for tests. The test plays the broker.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::{ApiKey, Message, Writer};
use milena_rpc::{Connecting, Connector, plain_transport};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use crate::{Client, ClientBuilder, Environment, Error};

/// A timeout longer than any expected event takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Prepared pipes, handed out in order as the client opens connections.
#[derive(Debug, Default)]
pub(crate) struct Pipes(Mutex<VecDeque<DuplexStream>>);

impl Pipes {
    /// Prepares a connection and returns the broker's end.
    pub(crate) fn expect(&self) -> Peer {
        let (ours, theirs) = duplex(1 << 16);
        self.0.lock().push_back(ours);
        Peer(theirs)
    }
}

impl ClientBuilder {
    /// Builds a client that opens its streams with `connector`.
    pub(crate) fn build_over(self, connector: Arc<dyn Connector>) -> Result<Client, Error> {
        let mut environment = Environment::default();
        environment.connector = Some(connector);
        self.build_with(environment)
    }
}

impl Connector for Pipes {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        let stream = self.0.lock().pop_front().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused));
        Box::pin(async move { stream.map(plain_transport) })
    }
}

/// A client builder with short backoffs.
pub(crate) fn quick() -> ClientBuilder {
    let quick = Duration::from_millis(1);
    Client::builder().bootstrap_servers("pipe:1").retry_backoff(quick, quick).reconnect_backoff(quick, quick)
}

/// A client, and the broker's ends of its first `N` connections.
pub(crate) fn client<const N: usize>(with: impl FnOnce(ClientBuilder) -> ClientBuilder) -> (Client, [Peer; N]) {
    milena_testkit::wait::arm_watchdog();

    let pipes = Pipes::default();
    let ends = std::array::from_fn(|_| pipes.expect());
    (with(quick()).build_over(Arc::new(pipes)).unwrap(), ends)
}

/// The broker's end.
pub(crate) struct Peer(pub(crate) DuplexStream);

/// A received request.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedRequest {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) id: i32,
    frame: Vec<u8>,
}

impl ReceivedRequest {
    /// Decodes the request body.
    pub(crate) fn body<'a, M: Message<'a>>(&'a self) -> M {
        let (_, mut body) = decode_request_header(&self.frame).unwrap();
        M::decode(&mut body, self.version).unwrap()
    }
}

impl Peer {
    /// The next request; `None` when the connection is closed.
    pub(crate) async fn try_next(&mut self) -> Option<ReceivedRequest> {
        let size = self.0.read_i32().await.ok()?;
        let mut frame = vec![0; size as usize];
        self.0.read_exact(&mut frame).await.ok()?;
        let (header, _) = decode_request_header(&frame).unwrap();
        let (api, version) = (ApiKey(header.request_api_key), header.request_api_version);
        let id = header.correlation_id;
        Some(ReceivedRequest { api, version, id, frame })
    }

    pub(crate) async fn next(&mut self) -> ReceivedRequest {
        self.try_next().await.unwrap()
    }

    /// Sends a response. Ignores a closed connection.
    pub(crate) async fn respond<'a, M: Message<'a>>(&mut self, id: i32, version: i16, body: &M) {
        let mut writer = Writer::new();
        encode_response(&mut writer, id, version, body).unwrap();
        let _ = self.0.write_all(&writer.into_bytes()).await;
    }

    pub(crate) async fn is_closed(&mut self) -> bool {
        timeout(TEST_TIMEOUT, self.0.read_u8()).await.unwrap().is_err()
    }
}
