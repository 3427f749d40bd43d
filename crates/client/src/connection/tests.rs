//! Connection tests over in-process pipes. The test plays the broker.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::{ApiVersionsResponse, ListGroupsRequest, ListGroupsResponse, MetadataResponse};
use milena_protocol::{ApiKey, ErrorCode};
use milena_rpc::{Connecting, Connector, Transport};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex};
use tokio::time::{Instant, timeout};

use crate::test_peer::{Peer, ReceivedRequest, client, quick};
use crate::{Client, Error, Target};

const VERSION: i16 = 4;

impl Peer {
    async fn versions(&mut self, received: &ReceivedRequest, version: i16, error_code: i16) {
        let api = |key: ApiKey, max_version| ApiVersion { api_key: key.0, max_version, ..Default::default() };
        let api_keys = vec![api(ApiKey::API_VERSIONS, 2), api(ApiKey::LIST_GROUPS, VERSION)];
        self.respond(received.id, version, &ApiVersionsResponse { api_keys, error_code, ..Default::default() }).await;
    }

    /// Responds to the ApiVersions handshake.
    async fn handshake(&mut self) {
        let received = self.next().await;
        assert_eq!(received.api, ApiKey::API_VERSIONS);
        self.versions(&received, received.version, 0).await;
    }

    async fn groups(&mut self, received: &ReceivedRequest, throttle_time_ms: i32) {
        assert_eq!(received.api, ApiKey::LIST_GROUPS);
        self.respond(received.id, VERSION, &ListGroupsResponse { throttle_time_ms, ..Default::default() }).await;
    }
}

async fn list_groups(client: &Client) -> Result<i32, Error> {
    let request = ListGroupsRequest::default();
    client.call(Target::Any, &request).once().read(|response| Ok(response.throttle_time_ms)).await
}

#[tokio::test]
async fn requests_are_pipelined_and_responses_reach_their_callers() {
    let (client, [mut peer]) = client(|builder| builder);
    let serve = async {
        peer.handshake().await;
        let (first, second) = (peer.next().await, peer.next().await);
        peer.groups(&first, 1).await;
        peer.groups(&second, 2).await;
    };
    let (first, second, ()) = tokio::join!(list_groups(&client), list_groups(&client), serve);
    assert_eq!((first.unwrap(), second.unwrap()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_throttle_time() {
    let (client, [mut peer]) = client(|builder| builder);
    let serve = async {
        peer.handshake().await;
        let received = peer.next().await;
        peer.groups(&received, 5000).await;
        let responded_at = Instant::now();
        let received = peer.next().await;
        let waited = responded_at.elapsed();
        peer.groups(&received, 0).await;
        waited
    };
    let (_, waited) =
        tokio::join!(async { (list_groups(&client).await.unwrap(), list_groups(&client).await.unwrap()) }, serve);
    assert!(waited >= Duration::from_secs(5), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn the_throttle_time_is_capped_at_the_request_timeout() {
    let (client, [mut peer]) = client(|builder| builder.request_timeout(Duration::from_secs(3)));
    let serve = async {
        peer.handshake().await;
        let received = peer.next().await;
        peer.groups(&received, i32::MAX).await;
        let received = timeout(Duration::from_secs(4), peer.next()).await.expect("the next request arrives");
        peer.groups(&received, 0).await;
    };
    let (responses, ()) =
        tokio::join!(async { (list_groups(&client).await.unwrap(), list_groups(&client).await.unwrap()) }, serve);
    assert_eq!(responses, (i32::MAX, 0));
}

#[tokio::test]
async fn api_versions_is_retried_in_the_version_of_an_old_broker() {
    let (client, [mut peer]) = client(|builder| builder);
    let serve = async {
        let received = peer.next().await;
        peer.versions(&received, 0, ErrorCode::UNSUPPORTED_VERSION.0).await;
        let retry = peer.next().await;
        assert_eq!((retry.api, retry.version), (ApiKey::API_VERSIONS, 2));
        peer.versions(&retry, 2, 0).await;
        let received = peer.next().await;
        peer.groups(&received, 3).await;
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    assert_eq!(response.unwrap(), 3);
}

#[tokio::test]
async fn a_cancelled_request_leaves_the_connection_usable() {
    let (client, [mut peer]) = client(|builder| builder);
    let abandoned = tokio::spawn({
        let client = client.clone();
        async move { list_groups(&client).await }
    });
    peer.handshake().await;
    let first = peer.next().await;
    abandoned.abort();
    assert!(abandoned.await.unwrap_err().is_cancelled());
    let serve = async {
        let second = peer.next().await;
        peer.groups(&first, 1).await;
        peer.groups(&second, 2).await;
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    assert_eq!(response.unwrap(), 2);
}

#[tokio::test]
async fn a_wrong_correlation_id_closes_the_connection_and_the_call_is_retried() {
    let (client, [mut bad, mut good]) = client(|builder| builder);
    let request = ListGroupsRequest::default();
    let call = client.call(Target::Any, &request).read(|response| Ok(response.throttle_time_ms));
    let serve = async {
        bad.handshake().await;
        let mut received = bad.next().await;
        received.id += 1;
        bad.groups(&received, 1).await;
        assert!(bad.is_closed().await);
        good.handshake().await;
        let received = good.next().await;
        good.groups(&received, 2).await;
    };
    let (result, ()) = tokio::join!(call, serve);
    assert_eq!(result.unwrap(), 2);
}

#[tokio::test]
async fn only_retriable_errors_are_retried() {
    let (client, [mut peer]) = client(|builder| builder);
    let request = ListGroupsRequest::default();
    let reject = |code| move |_: ListGroupsResponse<'_>| -> Result<(), Error> { Err(Error::from(code)) };
    let serve = async {
        peer.handshake().await;
        for _ in 0..3 {
            let received = peer.next().await;
            peer.groups(&received, 0).await;
        }
    };
    let calls = async {
        let mut tries = 0;
        let retried = client.call(Target::Any, &request).read(|_| {
            tries += 1;
            if tries < 2 { Err(Error::from(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)) } else { Ok(()) }
        });
        retried.await.unwrap();
        client.call(Target::Any, &request).read(reject(ErrorCode::GROUP_AUTHORIZATION_FAILED)).await
    };
    let (rejected, ()) = tokio::join!(calls, serve);
    assert_eq!(rejected.unwrap_err().code(), Some(ErrorCode::GROUP_AUTHORIZATION_FAILED));
}

#[tokio::test]
async fn a_wrong_correlation_id_fails_the_handshake() {
    let (client, [mut bad]) = client(|builder| builder);
    let serve = async {
        let mut received = bad.next().await;
        received.id += 1;
        bad.versions(&received, received.version, 0).await;
    };
    let (connected, ()) = tokio::join!(client.connection(Target::Any), serve);
    assert!(matches!(connected, Err(Error::Disconnected { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_request_timeout_closes_the_connection() {
    let (client, [mut peer]) = client(|builder| builder.request_timeout(Duration::from_secs(3)));
    let serve = async {
        peer.handshake().await;
        peer.next().await;
        assert!(peer.is_closed().await);
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    let error = response.unwrap_err();
    assert!(matches!(&error, Error::Timeout { after, .. } if *after == Duration::from_secs(3)), "{error}");
    assert!(error.is_retriable());
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_closed() {
    let (client, [mut peer]) = client(|builder| builder.connections_max_idle(Duration::from_secs(10)));
    let serve = async {
        peer.handshake().await;
        let received = peer.next().await;
        peer.groups(&received, 1).await;
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    response.unwrap();
    assert!(peer.is_closed().await);
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_broker_times_out_with_the_last_error() {
    let (client, []) = client(|builder| builder.default_api_timeout(Duration::from_secs(2)));
    let request = ListGroupsRequest::default();
    let error = client.call(Target::Any, &request).reply().await.unwrap_err();
    assert!(matches!(&error, Error::Timeout { last: Some(last), .. } if matches!(**last, Error::Connect { .. })));
}

#[tokio::test]
async fn an_oversized_response_is_rejected() {
    let (client, [mut peer]) = client(|builder| builder.max_response(200));
    let serve = async {
        peer.handshake().await;
        peer.next().await;
        peer.0.write_all(&201i32.to_be_bytes()).await.unwrap();
        assert!(peer.is_closed().await);
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    assert!(response.unwrap_err().to_string().contains("receive.message.max.bytes"));
}

#[tokio::test]
async fn only_the_request_whose_response_exceeds_its_own_limit_learns_the_size() {
    let (client, [mut peer]) = client(|builder| builder);
    let request = ListGroupsRequest::default();
    let call = || client.call(Target::Any, &request).max_response(200);
    let serve = async {
        peer.handshake().await;
        peer.next().await;
        peer.next().await;
        peer.0.write_all(&201i32.to_be_bytes()).await.unwrap();
    };

    let (first, second, ()) = tokio::join!(biased; call().reply(), call().once().reply(), serve);
    assert_eq!([first, second].map(|reply| reply.unwrap_err().oversized_response()), [Some(201), None]);
}

#[tokio::test(start_paused = true)]
async fn close_ends_every_task_within_the_grace_period() {
    let (client, [mut peer]) = client(|builder| builder);
    let pending_call = tokio::spawn({
        let client = client.clone();
        async move { list_groups(&client).await }
    });
    peer.handshake().await;
    peer.next().await;
    client.close(Duration::from_secs(1)).await;
    assert!(peer.is_closed().await);
    assert!(pending_call.await.unwrap().is_err());
    assert!(matches!(list_groups(&client).await, Err(Error::Closed)));
    let alive = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    assert_eq!(alive, 0);
}

#[tokio::test]
async fn the_connection_ends_with_the_last_handle() {
    let (client, [mut peer]) = client(|builder| builder);
    let serve = async {
        peer.handshake().await;
        let received = peer.next().await;
        peer.groups(&received, 1).await;
    };
    let (response, ()) = tokio::join!(list_groups(&client), serve);
    response.unwrap();
    drop(client);
    assert!(peer.is_closed().await);
}

#[tokio::test]
async fn an_unpolled_metadata_refresh_does_not_block_other_callers() {
    let (client, [mut peer]) = client(|builder| builder);
    let api = |key: ApiKey| ApiVersion { api_key: key.0, max_version: VERSION, ..Default::default() };
    let versions = ApiVersionsResponse { api_keys: vec![api(ApiKey::METADATA)], ..Default::default() };
    let serve = async {
        let received = peer.next().await;
        peer.respond(received.id, received.version, &versions).await;
        for _ in 0..2 {
            let received = peer.next().await;
            peer.respond(received.id, received.version, &MetadataResponse::default()).await;
        }
    };
    let mut first = Box::pin(client.all_topics());
    // Poll it once, then neither poll nor drop it until the second call has its response.
    assert!(std::future::poll_fn(|cx| Poll::Ready(first.as_mut().poll(cx).is_pending())).await);
    let second = timeout(Duration::from_secs(20), async { tokio::join!(client.all_topics(), serve).0 }).await;
    assert!(second.expect("the refresh is not blocked").is_ok());
    assert!(first.await.is_ok());
}

#[tokio::test]
async fn an_unpolled_connection_attempt_does_not_block_other_callers() {
    let (client, [mut peer]) = client(|builder| builder);
    let mut first = Box::pin(client.connection(Target::Any));
    // Poll it once, then neither poll nor drop it until the second call has its connection.
    assert!(std::future::poll_fn(|cx| Poll::Ready(first.as_mut().poll(cx).is_pending())).await);
    let second = async { tokio::join!(client.connection(Target::Any), peer.handshake()).0 };
    let second = timeout(Duration::from_secs(20), second).await;
    assert!(second.expect("connecting is not blocked").is_ok());
    assert!(first.await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn closing_the_client_cancels_connection_attempts() {
    let (client, [_silent]) = client(|builder| builder);
    let mut connecting = Box::pin(client.connection(Target::Any));
    assert!(std::future::poll_fn(|cx| Poll::Ready(connecting.as_mut().poll(cx).is_pending())).await);
    client.close(Duration::from_secs(1)).await;
    tokio::task::yield_now().await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    assert!(matches!(connecting.await, Err(Error::Closed)));
}

#[tokio::test(start_paused = true)]
async fn a_write_timeout_closes_the_connection_when_no_response_is_expected() {
    let (client, [mut peer]) = client(|builder| builder);
    let connection = tokio::join!(client.connection(Target::Any), peer.handshake()).0.unwrap();
    let (frame, limit) = (
        milena_rpc::RequestFrame { bytes: vec![0; 1 << 20], gaps: Vec::new(), max_response: None },
        Duration::from_secs(3),
    );
    let written = connection.clone().exchange_frame(frame, 0, limit, false);
    let written = timeout(Duration::from_secs(60), written).await.expect("the write times out");
    assert!(matches!(written, Err(Error::Timeout { after, .. }) if after == limit));
    assert!(connection.is_closed());
}

/// A stream that buffers writes until a flush. Each flush returns `Pending` once first.
struct Buffered {
    stream: DuplexStream,
    buffered_bytes: Vec<u8>,
    tried: bool,
}

impl Transport for Buffered {}

impl AsyncRead for Buffered {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Buffered {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.buffered_bytes.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tried = !self.tried;
        if self.tried {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let buffered_bytes = std::mem::take(&mut self.buffered_bytes);
        // The data fits into the pipe.
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &buffered_bytes))?;
        assert_eq!(written, buffered_bytes.len());
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[derive(Debug)]
struct BufferedPipe(Mutex<Option<DuplexStream>>);

impl Connector for BufferedPipe {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        let stream = self.0.lock().take().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused));
        let buffered =
            |stream| Box::new(Buffered { stream, buffered_bytes: Vec::new(), tried: false }) as Box<dyn Transport>;
        Box::pin(async move { stream.map(buffered) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_buffering_transport_is_flushed() {
    let (ours, theirs) = duplex(1 << 16);
    let client = quick().build_over(Arc::new(BufferedPipe(Mutex::new(Some(ours))))).unwrap();
    let mut peer = Peer(theirs);
    let serve = async {
        peer.handshake().await;
        let received = peer.next().await;
        peer.groups(&received, 1).await;
    };
    let (response, ()) =
        timeout(Duration::from_secs(20), async { tokio::join!(list_groups(&client), serve) }).await.unwrap();
    assert_eq!(response.unwrap(), 1);
}

/// Refuses each connection after a short delay, and counts the attempts.
#[derive(Debug, Default)]
struct RefusingConnector(AtomicUsize);

impl Connector for RefusingConnector {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            Err(io::ErrorKind::ConnectionRefused.into())
        })
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_one_connection_attempt() {
    let refusing = Arc::new(RefusingConnector::default());
    let client = quick().build_over(Arc::<RefusingConnector>::clone(&refusing)).unwrap();
    let tries = [(); 3].map(|()| client.connection(Target::Any));
    let [first, second, third] = tries;
    let (first, second, third) = tokio::join!(first, second, third);
    assert!([first, second, third].iter().all(|tried| matches!(tried, Err(Error::Connect { .. }))));
    assert_eq!(refusing.0.load(Ordering::Relaxed), 1);
    assert!(client.connection(Target::Any).await.is_err());
    assert_eq!(refusing.0.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn large_small_and_truncated_responses_wake_the_reader_with_any_socket_buffer() {
    milena_testkit::wait::arm_watchdog();

    const SIZES: [usize; 6] = [3 << 20, 4, 600_000, 70_000, 200_000, 100];
    for buffer in ["-1", "32768"] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let builder = Client::builder().bootstrap_servers(&listener.local_addr().unwrap().to_string());
        let client = builder.properties([("receive.buffer.bytes", buffer)]).unwrap().build().unwrap();
        let (mut pipe, theirs) = duplex(20_000);
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut listener.accept().await?.0, &mut pipe).await });
        let mut peer = Peer(theirs);
        let connection = tokio::join!(client.connection(Target::Any), peer.handshake()).0.unwrap();
        let mut response = async |size: usize, sent: usize| {
            let request = ListGroupsRequest::default();
            let pending = connection.send(&request, VERSION, Duration::from_secs(60)).await.unwrap();
            let id = peer.next().await.id;
            let frame = [&(size as u32).to_be_bytes()[..], &id.to_be_bytes(), &vec![0; sent - 4]].concat();
            peer.0.write_all(&frame).await.unwrap();
            if sent < size {
                peer.0.shutdown().await.unwrap();
            }
            // Shorter than the request timeout, whose expiry would wake the connection.
            timeout(Duration::from_secs(30), pending).await.expect("the reader is woken")
        };
        for size in SIZES {
            assert_eq!(response(size, size).await.unwrap().frame().len(), size);
        }
        assert!(matches!(response(1 << 20, 100_000).await, Err(Error::Disconnected { .. })));
    }
}
