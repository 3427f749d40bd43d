use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use super::*;

/// Serves the responses in order. Returns its address and the heads of the requests.
fn serve(responses: &[&str]) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let responses: Vec<_> = responses.iter().map(|it| format!("HTTP/1.1 {it}\r\ncontent-length: 0\r\n\r\n")).collect();
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for (response, mut socket) in responses.iter().zip(listener.incoming().flatten()) {
            let head = BufReader::new(&socket).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            _ = sender.send(head.collect::<Vec<_>>().join("|"));
            socket.write_all(response.as_bytes()).unwrap();
        }
    });
    (address, requests)
}

fn client() -> Client {
    Client { tls: None, options: Options { uses_proxy: false, ..Options::default() } }
}

#[test]
fn a_proxy_gets_a_whole_http_url_and_a_tunnel_for_https() {
    let (target, _) = serve(&["500 X"]);
    let (proxy, requests) = serve(&["200 X", "403 X"]);
    let send =
        |scheme| client().send("GET", &format!("{scheme}://{target}/a?b").parse().unwrap(), Some(&proxy), &[], None);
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
fn the_proxy_is_selected_as_in_java() {
    for (url, properties, expected) in [
        ("https://a.test", "http.proxyHost=p", Some("")),
        ("https://a.test", "https.proxyHost=p", Some("p:443")),
        ("http://a.test", "proxyHost=::1 http.proxyPort=8", Some("[::1]:8")),
        ("http://A.test", "proxyHost=p http.nonProxyHosts=b|*.TEST", Some("")),
        ("http://127.0.0.1", "proxyHost=p http.nonProxyHosts=b", Some("")),
        ("http://127.0.0.1", "proxyHost=p http.nonProxyHosts=", Some("p:80")),
        ("http://a.test", "proxyHost=user:password@p", None),
        ("http://a.test", "socksProxyHost=p", None),
    ] {
        let property =
            |name: &str| properties.split(' ').find_map(|it| it.strip_prefix(&format!("{name}="))).map(String::from);
        let selected = proxy::select(&url.parse().unwrap(), &property).map(Option::unwrap_or_default);
        assert_eq!(selected.ok().as_deref(), expected, "{properties}");
    }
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
