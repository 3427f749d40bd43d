use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};

use hyper::StatusCode;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::*;
use crate::Backoff;

/// Serves the responses in order. Returns its address and the heads of the requests.
fn serve(responses: &[&str]) -> (String, Receiver<String>) {
    milena_testkit::wait::arm_watchdog();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let responses: Vec<_> = responses.iter().map(|it| format!("HTTP/1.1 {it}\r\ncontent-length: 0\r\n\r\n")).collect();
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for (response, mut socket) in responses.iter().zip(listener.incoming().flatten()) {
            let head = BufReader::new(&socket).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            _ = sender.send(head.collect::<Vec<_>>().join("|"));
            socket.write_all(response.as_bytes()).unwrap();
        }
    });
    (address, requests)
}

fn client() -> BlockingClient {
    milena_testkit::wait::arm_watchdog();

    BlockingClient::new(None, Proxies::None, Limits::default())
}

#[test]
fn a_proxy_gets_a_whole_http_url_and_a_tunnel_for_https() {
    let (target, _) = serve(&["500 X"]);
    let (proxy, requests) = serve(&["200 X", "403 X"]);
    static PORT: OnceLock<String> = OnceLock::new();
    PORT.set(proxy.rsplit(':').next().unwrap().to_owned()).unwrap();
    let proxies = Proxies::Jvm(|name| match name {
        "proxyHost" => Some("127.0.0.1".to_owned()),
        "proxyPort" => PORT.get().cloned(),
        _ => Some(String::new()),
    });
    let client = BlockingClient::new(None, proxies, Limits::default());
    let send = |scheme| client.get(&format!("{scheme}://{target}/a?b"), &[]);
    assert_eq!(send("http").unwrap().status, 200);
    let head = requests.recv().unwrap();
    assert!(
        head.starts_with(&format!("GET http://{target}/a?b ")) && head.contains(&format!("host: {target}")),
        "{head}"
    );
    assert!(send("https").err().unwrap().to_string().contains("403"));
    assert!(requests.recv().unwrap().starts_with(&format!("CONNECT {target} ")));
}

#[test]
fn a_redirect_keeps_the_scheme_and_takes_no_credentials_to_another_server() {
    let login = [("Authorization", "x")];
    for (scheme, headers, status) in [("http", &[][..], 200), ("http", &login, 302), ("https", &[], 302)] {
        let away = format!("302 X\r\nlocation: {scheme}://{}/", serve(&["200 X"]).0);
        let (address, requests) = serve(&["301 X\r\nlocation: /a/b", "307 X\r\nlocation: c", &away]);
        assert_eq!(client().get(&format!("http://{address}"), headers).unwrap().status, status);
        assert!(requests.try_iter().last().unwrap().starts_with("GET /a/c "));
    }
}

#[tokio::test]
async fn a_request_from_inside_a_runtime_has_the_login_of_its_url() {
    let (address, requests) = serve(&["200 X"]);
    client().request("POST", &format!("http://u:p@{address}?a"), &[], None).unwrap();
    let head = requests.recv().unwrap();
    for line in ["POST /?a HTTP/1.1", "authorization: Basic dTpw", "content-length: 0", &format!("host: {address}")] {
        assert!(head.split('|').any(|it| it == line), "{head}");
    }
}

#[test]
fn the_first_timeout_ends_a_request_to_a_silent_server() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", server.local_addr().unwrap());
    let [short, long] = [20, 3_600_000].map(Duration::from_millis);
    for (read_timeout, timeout) in [(short, long), (long, short)] {
        let client = BlockingClient::new(None, Proxies::None, Limits { read_timeout, timeout, ..Limits::default() });
        let error = client.get(&url, &[]).err().unwrap();
        assert!(error.is_retriable && error.reason.starts_with("timeout: "), "{error}");
    }
}

/// Gets at most four bytes from a TLS server that closes without `close_notify`. `rest` follows its status line.
fn get_over_tls(certified_host: &str, rest: &'static str) -> Result<Vec<u8>, HttpError> {
    milena_testkit::wait::arm_watchdog();

    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed([certified_host.to_owned()]).unwrap();
    let server = ServerConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], signing_key.into());
    let server = ServerConnection::new(Arc::new(server.unwrap())).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut stream = StreamOwned::new(server, listener.accept().unwrap().0);
        BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty);
        _ = write!(stream, "HTTP/1.1 200 X\r\n{rest}");
    });
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    let tls = Tls {
        config: Arc::new(
            ClientConfig::builder_with_provider(default_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth(),
        ),
        for_host: |config, host| (config, host.to_owned().try_into().unwrap()),
        explain: |_| "explained".to_owned(),
    };
    let client = BlockingClient::new(Some(tls), Proxies::None, Limits { max_body_bytes: 4, ..Limits::default() });
    Ok(client.get(&url, &[])?.body)
}

#[test]
fn only_a_body_without_a_length_may_end_with_the_connection() {
    assert_eq!(get_over_tls("127.0.0.1", "\r\nabcd").unwrap(), b"abcd");
    for truncated in ["content-length: 4\r\n\r\nab", "transfer-encoding: chunked\r\n\r\n2\r\nab\r\n"] {
        assert!(get_over_tls("127.0.0.1", truncated).unwrap_err().is_retriable);
    }
}

#[test]
fn a_large_body_an_invalid_certificate_and_an_invalid_proxy_are_not_retried() {
    assert!(!get_over_tls("127.0.0.1", "\r\nabcde").unwrap_err().is_retriable);
    assert_eq!(get_over_tls("a.test", "\r\n"), Err(HttpError::permanent("explained")));
    let proxies = Proxies::Jvm(|name| Some(if name == "socksProxyHost" { "127.0.0.1" } else { "" }.to_owned()));
    let url = format!("http://{}", serve(&["200 X"]).0);
    assert!(!BlockingClient::new(None, proxies, Limits::default()).get(&url, &[]).err().unwrap().is_retriable);
}

#[test]
fn delays_double_until_the_time_is_up() {
    let mut elapsed = Duration::ZERO;
    let delays = (0..).map_while(|retries| Backoff::default().delay(retries, elapsed).inspect(|it| elapsed += *it));
    assert_eq!(delays.map(|it| it.as_millis()).collect::<Vec<_>>(), [100, 200, 400, 800, 1600, 3200, 3700]);
}

#[test]
fn a_reason_is_one_short_line_without_secrets() {
    for (status, body, expected) in [
        (400, r#"{"error": "a", "error_description": "b\r\n\u001b\u202ec s\"1"}"#, "a: b c ***"),
        (401, r#"{"errorCode": "a", "errorSummary": "bad eyJh.b.c"}"#, "a: bad ***"),
        (403, r#"{"error": {"message": "a"}}"#, "a"),
        (403, r#"{"other": "s\"1"}"#, r#"{"other":"***"}"#),
        (502, &"é".repeat(1000), &"é".repeat(600)),
        (200, r#"{"refresh_token": "a"}"#, ""),
        (200, "access_token=a", ""),
    ] {
        let response = Response { status: StatusCode::from_u16(status).unwrap(), body: body.into(), location: None };
        assert_eq!(response.reason(&["s\"1", ""]).unwrap_or_default(), expected);
    }
}
