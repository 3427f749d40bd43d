use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use milena_memory::{Budget, Share, Use};

use super::*;

const SHORT: Duration = Duration::from_millis(200);

async fn handle(request: Request) -> Response {
    match request.uri().path() {
        "/never" => std::future::pending().await,
        "/large" => text(StatusCode::OK, vec![b'x'; 1 << 20]),
        "/panic" => panic!("a bug in the handler"),
        "/endless" => {
            let (chunks, body) = Body::channel();
            tokio::spawn(async move { while chunks.send(Bytes::from_static(&[b'x'; 8192])).await.is_ok() {} });
            text(StatusCode::OK, body)
        }
        _ => text(StatusCode::OK, request.into_body()),
    }
}

fn start(options: Options) -> Server {
    start_on(TcpListener::bind("127.0.0.1:0").unwrap(), options)
}

fn start_on(listener: TcpListener, options: Options) -> Server {
    milena_testkit::wait::arm_watchdog();

    Server::start(listener, options, Arc::new(|it| Box::pin(handle(it)))).unwrap()
}

/// `rest` follows the first header.
fn send(server: &Server, path: &str, rest: &str) -> TcpStream {
    send_to(server.address(), path, rest)
}

fn send_to(address: SocketAddr, path: &str, rest: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let _reset = stream.write_all(format!("POST {path} HTTP/1.1\r\nconnection: close\r\n{rest}").as_bytes());
    stream
}

fn receive(mut stream: TcpStream) -> String {
    let mut response = String::new();
    if let Err(error) = stream.read_to_string(&mut response) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    response
}

#[test]
fn bodies_and_headers_are_limited() {
    let server = start(Options { max_body_bytes: 4, ..Options::default() });
    assert!(receive(send(&server, "/", "content-length: 4\r\n\r\nabcd")).ends_with("\r\n\r\nabcd"));
    for (rest, status) in [
        ("content-length: 5\r\n\r\n", 413),
        ("transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
        ("transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n", 413),
        ("transfer-encoding: chunked\r\n\r\nx\r\n", 400),
        (&format!("long: {}", "x".repeat(70_000)), 431),
        (&format!("{}\r\n", "many: x\r\n".repeat(200)), 431),
    ] {
        let response = receive(send(&server, "/", rest));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{rest:.40}: {response}");
    }
}

#[test]
fn a_client_that_sends_all_of_a_rejected_body_gets_the_response() {
    let server = start(Options::default());
    let mut stream = send(&server, "/", "content-length: 16000000\r\n\r\n");
    stream.write_all(&vec![0; 16_000_000]).unwrap();
    assert!(receive(stream).starts_with("HTTP/1.1 413"));
}

fn smallest_share() -> Share {
    Budget::new(Some(128 << 20)).share(Use::HttpBodies).clone()
}

fn status(server: &Server, path: &str, size: usize) -> String {
    receive(send(server, path, &format!("content-length: {size}\r\n\r\n{}", "x".repeat(size))))[9..12].to_owned()
}

#[test]
fn the_body_budget_counts_only_received_bytes() {
    let memory = smallest_share();
    let server = start(Options { memory: memory.clone(), ..Options::default() });
    let _stalled = [(); 20].map(|()| send(&server, "/", "content-length: 4000000\r\n\r\nx"));
    assert_eq!(status(&server, "/", 4 << 20), "200");

    let mut others = memory.empty();
    others.resize(2 << 20);
    assert_eq!([4 << 20, 26_000].map(|size| status(&server, "/", size)), ["503", "200"]);
}

#[test]
fn a_used_up_share_refuses_large_responses_and_still_serves_probes() {
    let memory = smallest_share();
    let server = start(Options { memory: memory.clone(), ..Options::default() });
    let others = memory.try_take(memory.limit()).unwrap();
    assert_eq!(["/large", "/"].map(|path| status(&server, path, 2)), ["503", "200"]);

    drop(others);
    assert_eq!(status(&server, "/large", 2), "200");
}

#[test]
fn the_connections_of_a_listener_take_a_quarter_of_the_share() {
    let memory = smallest_share();
    let server = start(Options { memory: memory.clone(), refuses_when_full: true, ..Options::default() });
    let open = || {
        let mut stream = send(&server, "/", "expect: 100-continue\r\ncontent-length: 1\r\n\r\n");
        stream.read_exact(&mut [0; 25]).unwrap();
        stream
    };
    let _busy = [(); 64].map(|()| open());

    assert_eq!(memory.used(), memory.limit() / 4);
    assert!(receive(TcpStream::connect(server.address()).unwrap()).starts_with("HTTP/1.1 503"));
}

#[test]
fn a_stalled_or_failed_request_frees_its_connection() {
    let options = Options { max_connections: 1, io_timeout: SHORT, handler_timeout: SHORT, ..Options::default() };
    let server = start(options.clone());
    for (path, rest) in [("/", ""), ("/", "content-length: 1\r\n\r\n"), ("/never", "\r\n"), ("/panic", "\r\n")] {
        assert!(!receive(send(&server, path, rest)).starts_with("HTTP/1.1 200"));
    }
    // These requests are complete before the server starts, so a pause of this thread cannot time them out.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let [_failed, unread, last] =
        ["/panic", "/endless", "/"].map(|path| send_to(listener.local_addr().unwrap(), path, "\r\n"));
    let _server = start_on(listener, options);
    assert!(receive(last).starts_with("HTTP/1.1 200"));
    assert!(receive(unread).starts_with("HTTP/1.1 200"));
}

#[test]
fn dropping_the_server_ends_a_streamed_response() {
    let server = start(Options::default());
    let mut stream = send(&server, "/endless", "\r\n");
    let mut start = vec![0; 100_000];
    stream.read_exact(&mut start).unwrap();
    assert!(String::from_utf8(start).unwrap().contains("transfer-encoding: chunked"));
    drop(server);
    assert!(!receive(stream).ends_with("\r\n0\r\n\r\n"));
}

#[test]
fn at_the_limit_an_idle_connection_is_closed_and_a_busy_one_is_not() {
    let server = start(Options { max_connections: 2, io_timeout: Duration::from_secs(3600), ..Options::default() });
    let mut busy = send(&server, "/endless", "\r\n");
    busy.read_exact(&mut [0]).unwrap();
    let idle = send(&server, "/", "");
    let response = receive(send(&server, "/", "\r\n"));
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("content-length: 0"));
    assert_eq!(receive(idle), "");
    busy.read_exact(&mut vec![0; 20 << 20]).unwrap();
}

#[test]
fn at_the_limit_a_further_connection_can_be_refused() {
    let server = start(Options { max_connections: 1, refuses_when_full: true, ..Options::default() });
    let mut busy = send(&server, "/endless", "\r\n");
    busy.read_exact(&mut [0]).unwrap();
    assert!(receive(TcpStream::connect(server.address()).unwrap()).starts_with("HTTP/1.1 503"));
}

#[test]
fn at_the_limit_a_silent_connection_is_closed_and_one_in_its_handshake_is_not() {
    const ALERT: u8 = 21;
    const HANDSHAKE: u8 = 22;
    let no_certificates = Arc::new(rustls::server::ResolvesServerCertUsingSni::new());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(builder.with_no_client_auth().with_cert_resolver(no_certificates));
    let tls: TlsSource = Arc::new(move || Arc::clone(&config));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let [mut handshaking, silent, _waiting] = [(); 3].map(|()| {
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    });
    handshaking.write_all(&[HANDSHAKE, 3, 1, 0, 4]).unwrap();
    let io_timeout = Duration::from_secs(3600);
    let _server = start_on(listener, Options { tls: Some(tls), max_connections: 2, io_timeout, ..Options::default() });
    assert_eq!(receive(silent), "");
    // Only a connection that is still served responds to the empty ClientHello.
    handshaking.write_all(&[1, 0, 0, 0]).unwrap();
    assert_eq!(receive(handshaking).bytes().next(), Some(ALERT));
}
