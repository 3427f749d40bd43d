//! What webhooks, scripts and log shippers send.

use std::collections::BTreeSet;
use std::fs;
use std::net::Shutdown;

use milena_testkit::cache;
use milena_testkit::server::process;
use milena_testkit::tool::Tool;

use super::*;

/// Sends these bytes, and shuts down the sending side, as `nc -N` does.
fn send(rest: &Rest, head: &str, body: &[u8]) -> Reply {
    let mut stream = TcpStream::connect(&rest.0).unwrap();
    stream.write_all(&[format!("{head}content-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    Reply::read(stream).unwrap()
}

#[test]
fn each_route_takes_a_compressed_body_from_a_half_closed_connection() {
    let (server, rest) = start(milena());
    for (path, headers, plain) in [
        ("/lines?key_field=k", "", "{\"k\":\"a\"}\nplain\n"),
        ("/raw?key=b+c", "", "raw"),
        ("", TEXT, r#"{"records":[{"value":"text"}]}"#),
    ] {
        let mut body = Vec::new();
        flate2::read::GzEncoder::new(plain.as_bytes(), flate2::Compression::fast()).read_to_end(&mut body).unwrap();
        let head = format!("POST /topics/t{path} HTTP/1.0\r\ncontent-encoding: gzip\r\n{headers}");
        assert_eq!(send(&rest, &head, &body).status, 200, "{path}");
    }

    assert_eq!(run(&server, "consume t --from beginning -e -f %k=%s,"), r#"a={"k":"a"},=plain,b c=raw,=text,"#);
}

#[test]
fn a_key_keeps_its_bytes_and_posts_without_one_are_spread() {
    let (server, rest) = start(milena());
    rest.post("/topics/keys/raw?key=M%FCller", "", "");
    assert_eq!(rest.get("/topics/keys/partitions/0/records").column("key"), json!([BASE64.encode(b"M\xfcller")]));

    run(&server, "topic create t -p 12");
    let partitions = (0..40).map(|_| rest.post("/topics/t/raw", "", "x").column("partition").to_string());
    assert!(BTreeSet::from_iter(partitions).len() >= 3);
}

#[test]
fn shippers_get_a_short_response() {
    let (_server, rest) = start(milena());
    let records = json!({ "records": vec![json!({ "value": 1 }); 200] }).to_string();
    assert_eq!(
        rest.post("/topics/t", &format!("{JSON}user-agent: Fluent-Bit\r\n"), &records).body,
        json!({ "records": 200 })
    );
    assert_eq!(rest.post("/topics/t/lines", "", "").body, json!({ "records": 0 }));

    let reply = rest.post("/topics/t/lines", "", &format!("a\n{}\nb", "x".repeat(2 << 20)));
    reply.assert_error(422, "1 of 3 records have failed, such as number 2");
    assert_eq!(reply.body["records"], 2);
}

#[test]
fn the_listener_follows_http() {
    let (_server, rest) = start(milena());
    assert_eq!(rest.get("/").status, 200);
    let wrong = rest.exchange("DELETE /topics/t", "\r\n").unwrap();
    assert!(wrong.status == 405 && wrong.head.contains("allow: GET, HEAD, POST"), "{wrong:?}");
    send(&rest, "GET /topics HTTP/1.1\r\n", b"").assert_error(400, "Host");
}

#[test]
fn only_an_allowed_sender_of_cloudevents_passes_with_its_origin() {
    let (_server, rest) = start(milena().set("milena.console.allowed.hosts", "events.test,null"));
    let ask =
        |origin| rest.exchange("OPTIONS /topics/t/raw", &format!("webhook-request-origin: {origin}\r\n\r\n")).unwrap();
    let granted = ask("events.test");
    assert!(granted.status == 200 && granted.head.contains("webhook-allowed-origin: events.test"), "{granted:?}");
    ask("other.test").assert_error(403, "milena.console.allowed.hosts");

    for (origin, status) in [
        ("Events.test", 200),
        ("other.test", 403),
        ("null", 403),
        ("https://events.test", 403),
        ("events.test\r\nsec-fetch-site: cross-site", 403),
    ] {
        assert_eq!(rest.post("/topics/t/raw", &format!("origin: {origin}\r\n"), "").status, status, "{origin}");
    }
}

#[test]
fn a_login_that_was_replaced_returns_with_its_producer_id() {
    const USERS: usize = 70;
    let users = Vec::from_iter((0..USERS).map(|user| format!("user_u{user}=secret"))).join(" ");
    let jaas = format!("org.apache.kafka.common.security.plain.PlainLoginModule required {users};");
    let options = milena()
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT")
        .listener_on("USERS", ports::free())
        .set("sasl.enabled.mechanisms", "PLAIN")
        .set("listener.name.users.plain.sasl.jaas.config", &jaas);
    let (server, rest) = start(options);
    run(&server, "topic create t");

    for number in 0..4 * USERS {
        let user = rest.as_user(&format!("u{}:secret", number % USERS));
        assert_eq!(user.post("/topics/t/raw", "", "").column("offset"), json!([number]));
    }
    let producers = run(&server, "txn producers t:0").lines().count() - 1;
    assert!((USERS..2 * USERS).contains(&producers), "{producers}");
}

#[test]
#[ignore = "needs syslog-ng"]
fn syslog_ng_ships_each_line_once_with_the_manuals_settings() {
    Tool::SyslogNg.require().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let port = port_range(3);
    let rest = ports::free();
    let listener = format!("--override milena.rest.listener=https://localhost:{rest}");
    let node = Process::spawn(dir.path(), &format!("--secure --listen localhost:{port} {listener}")).ready();
    let settings = fs::read_to_string(dir.path().join("milena-secure/admin.properties")).unwrap();
    let password = settings.split("password=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();

    let lines = Vec::from_iter((0..5000).map(|number| format!(r#"line {number:04} of "Müller\"#)));
    fs::write(dir.path().join("input"), lines.join("\n") + "\n").unwrap();
    let manual = fs::read_to_string(cache::repository().join("docs/use/http.md")).unwrap();
    let block = manual.split("```").find_map(|block| block.strip_prefix("text\ndestination")).unwrap();
    let block = block.replace(":8082", &format!(":{rest}")).replace("shipper", "admin").replace("secret", password);
    let block = block.replace("/etc/syslog-ng/milena-ca.crt", "milena-secure/ca.crt");
    let block = block.replace("disk-buffer(", &format!(r#"disk-buffer(dir("{}") "#, dir.path().display()));
    let source = format!(r#"source s_src {{ file("{}/input" flags(no-parse)); }};"#, dir.path().display());
    fs::write(dir.path().join("config"), format!("@version: 3.38\n{source}\ndestination{block}")).unwrap();

    let mut shipper = Command::new("/usr/sbin/syslog-ng");
    shipper.current_dir(&dir).args(["--foreground", "--no-caps", "--stderr"]);
    shipper.args(
        ["cfgfile", "persist-file", "pidfile", "control"]
            .iter()
            .zip(["config", "state", "pid", "socket"])
            .map(|(option, name)| format!("--{option}={}", dir.path().join(name).display())),
    );
    let _shipper = process::Process::spawn(&mut shipper).unwrap();

    let read = || {
        let arguments =
            "consume syslog --from beginning -e --command-config milena-secure/admin.properties -f %k=%s\\n";
        let output = Command::new(binary()).current_dir(&dir).args(arguments.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    wait_until("the last line", || read().contains("line 4999"));
    let stored = Vec::from_iter(read().lines().map(|line| {
        let (key, value) = line.split_once('=').unwrap();
        let value: Value = serde_json::from_str(value).unwrap();
        assert_eq!(value["host"], key);
        value["message"].as_str().unwrap().to_owned()
    }));
    assert!(stored == lines, "{} records, the first {:?}", stored.len(), stored.first());
    node.stop();
}
