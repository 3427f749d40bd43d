//! The order of requests on a SASL listener. The outcomes are those of Apache Kafka 4.4.0.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_testkit::client::Event;
use milena_testkit::wire;

use super::*;

fn start(lifetime_ms: u32) -> (Process, Server, Files) {
    let files = Files::new();
    let server = files.format_single("SASL_PLAINTEXT", &format!("{SASL}\nconnections.max.reauth.ms={lifetime_ms}"));
    files.write("jaas", JAAS);
    (files.spawn(1).ready(), server, files)
}

/// Performs one step. Returns the error code, the principal, the length of a bare token, or `closed`.
fn step(client: &mut RawClient, name: &str) -> String {
    let token = |text: &str| Ok(("SaslAuthenticate", 2, json!({"authBytes": STANDARD.encode(text)})));
    let request = match name {
        "versions" => Ok(("ApiVersions", 0, json!({}))),
        "metadata" => Ok(("Metadata", 13, json!({"topics": []}))),
        "produce" => Ok(("Produce", 9, json!({"acks": 1, "topicData": []}))),
        "who" => Ok(("CreateDelegationToken", 2, json!({}))),
        "v0" => Ok(("SaslHandshake", 0, json!({"mechanism": "PLAIN"}))),
        "alice" => token("\0alice\0p-secret"),
        "bob" => token("\0bob\0b-secret"),
        "wrong" => token("\0alice\0b-secret"),
        "large" => token(&"x".repeat(600_000)),
        "bare" => Err(wire::framed(b"\0alice\0p-secret")),
        "bare-wrong" => Err(wire::framed(b"\0alice\0b-secret")),
        "prefix" => Err(524_289_u32.to_be_bytes().to_vec()),
        mechanism => Ok(("SaslHandshake", 1, json!({"mechanism": mechanism}))),
    };
    let framed = |(api, version, body)| wire::framed(&wire::request(api, version, 1, None, &body).unwrap());
    // The connection may have closed.
    _ = client.send_bytes(&request.clone().map_or_else(|bytes| bytes, framed));
    match (client.next_event(TIMEOUT).unwrap(), request) {
        (Event::Frame(frame), Ok((api, version, _))) => {
            let body = wire::response(api, version, &frame).unwrap().body;
            body["principalName"]
                .as_str()
                .map_or_else(|| body["errorCode"].as_i64().unwrap_or(0).to_string(), Into::into)
        }
        (Event::Frame(frame), Err(_)) => frame.len().to_string(),
        (event, _) => format!("{event:?}").to_lowercase(),
    }
}

/// Runs each line of `step:outcome` on a new connection. The default outcome is 0.
fn check(server: &Server, lines: &[&str]) {
    for line in lines {
        let mut client = server.client().unwrap();
        for (name, expected) in line.split(' ').map(|word| word.split_once(':').unwrap_or((word, "0"))) {
            match name {
                "wait" => std::thread::sleep(Duration::from_millis(2)),
                _ => assert_eq!(step(&mut client, name), expected, "{name} in `{line}`"),
            }
        }
    }
}

#[test]
fn nothing_is_served_before_authentication() {
    let (_node, server, _files) = start(0);
    let lines = [
        "versions PLAIN alice who:alice produce large:34 PLAIN:34 bob:34 who:alice",
        "v0 bare who:alice",
        "v0 bare-wrong:closed",
        "metadata:closed",
        "versions produce:closed",
        "alice:closed",
        "bare:closed",
        "prefix:closed",
        "GSSAPI:33 PLAIN:closed",
        "PLAIN metadata:34 alice:closed",
        "PLAIN versions:34",
        "PLAIN PLAIN:34",
        "PLAIN bare:closed",
        "PLAIN prefix:closed",
        "PLAIN wrong:58 alice:closed",
    ];
    check(&server, &lines);
    // Kafka responds to the first with an error, and to only one ApiVersions.
    check(&server, &["PLAIN produce:closed", &("versions ".repeat(8) + "versions:closed")]);
}

#[test]
fn reauthentication_keeps_the_user_and_the_mechanism() {
    let (_node, server, _files) = start(3_600_000);
    let lines = [
        "PLAIN alice PLAIN alice who:alice",
        "PLAIN alice PLAIN wrong:58 metadata:closed",
        "PLAIN alice PLAIN bob:58 metadata:closed",
        "PLAIN alice PLAIN metadata:34",
        "PLAIN alice SCRAM-SHA-256 alice:closed",
    ];
    check(&server, &lines);
}

#[test]
fn an_expired_session_can_only_be_renewed() {
    let (_node, server, _files) = start(1);
    check(
        &server,
        &["PLAIN alice wait versions:closed", "v0 bare wait produce:closed", "PLAIN alice wait PLAIN alice"],
    );
}
