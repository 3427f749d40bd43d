//! Authentication and ACLs of the schema registry.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_http_client::Limits;
use milena_security::http;

use super::*;

const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:admin";

fn spawn(files: &Files, listener: &str) -> Process {
    files.spawn_with(&format!("-c 1.properties --override milena.registry.listener={listener}"))
}

/// A node with a registry over TLS.
struct Secured {
    _node: Process,
    files: Files,
    server: Server,
    url: String,
}

impl Secured {
    fn start(protocol: &str, settings: &str) -> Self {
        let files = Files::new();
        let url = format!("https://127.0.0.1:{}", ports::free());
        let server =
            files.format_single(protocol, &format!("{AUTHORIZER}\noffsets.topic.replication.factor=1\n{settings}"));
        files.write("jaas", JAAS);
        let mut node = spawn(&files, &url);
        node.line("milena: schema registry");
        Self { _node: node, files, server, url }
    }

    fn admin(&self, line: &str) {
        run(&self.server, &format!("{line} {}", self.files.login("SCRAM-SHA-512", "admin", "a-secret")));
    }

    /// Sends `METHOD PATH [BODY]`. `login` is `user:password`, `@certificate`, an Authorization header, or empty.
    fn call(&self, login: &str, request: &str) -> (u16, String) {
        let mut settings = vec![("ssl.truststore.location", expand("@/ca.crt"))];
        let mut headers = vec![("Content-Type", "application/json")];
        let basic = format!("Basic {}", STANDARD.encode(login));
        match login.strip_prefix('@') {
            Some(name) => settings.push(("ssl.keystore.location", self.files.key_store(name, name))),
            None if login.is_empty() => {}
            None => headers.push(("Authorization", if login.contains(':') { &basic } else { login })),
        }
        let limits = Limits { timeout: TIMEOUT, read_timeout: TIMEOUT, ..Limits::default() };
        let options = http::Options { limits, uses_proxy: false, ..Default::default() };
        let client = http::client(&self.url, &settings.into_iter().collect(), options).unwrap();
        let parts: Vec<_> = request.splitn(3, ' ').collect();
        match client.request(parts[0], &format!("{}{}", self.url, parts[1]), &headers, parts.get(2).copied()) {
            Ok(response) => (response.status.as_u16(), String::from_utf8(response.body).unwrap()),
            Err(error) => (0, error.reason),
        }
    }

    #[track_caller]
    fn expect(&self, login: &str, request: &str, status: u16) -> String {
        let (actual, body) = self.call(login, request);
        assert_eq!(actual, status, "{login}: {request}: {body}");
        body
    }
}

const ADMIN: &str = "admin:a-secret";
const BOB: &str = "bob:b-secret";
const INT: &str = r#"{"schema":"\"int\""}"#;

#[test]
fn every_request_needs_a_current_password() {
    let node = Secured::start("SASL_SSL", &format!("{SASL}\nssl.client.auth=required"));
    for login in ["", "@carol", "bob:", "bob:a-secret", "admin:b-secret", "other:o-secret", "Basic !", "Bearer x", "x"]
    {
        assert!(node.expect(login, "GET /", 401).contains("40101"));
    }
    for (password, other) in [("ä:1", "2"), ("2", "ä:1")] {
        node.admin(&format!("user set eve --password-file {}", node.files.write("password", password)));
        node.expect(&format!("eve:{other}"), "GET /subjects", 401);
        node.expect(&format!("eve:{password}"), "GET /subjects", 200);
    }
    node.admin("user delete eve");
    node.expect("eve:2", "GET /subjects", 401);
}

#[test]
fn a_rejected_password_is_among_the_failing_clients() {
    let node = Secured::start("SASL_SSL", SASL);
    for login in ["", "bob:a-secret", "a-secret:admin"] {
        node.expect(login, "GET /", 401);
    }

    let admin = node.files.login("SCRAM-SHA-512", "admin", "a-secret");
    let listed = nodes::run_json(&node.server, &format!("client list --failing {admin}"));
    let rows = listed["clients"].as_array().unwrap().iter().filter(|row| row["listener"] == "registry");
    assert_eq!(Value::from_iter(rows.map(|row| json!([row["user"], row["errors"]]))), json!([[null, 1], ["bob", 1]]));
}

#[test]
fn a_signed_token_logs_in() {
    const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
    let settings = format!(
        "sasl.enabled.mechanisms=OAUTHBEARER\nsuper.users=User:alice
        listener.name.l.oauthbearer.sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required;
        sasl.server.callback.handler.class={PACKAGE}.OAuthBearerValidatorCallbackHandler
        sasl.oauthbearer.jwks.endpoint.url=file:@/jwks.json
        sasl.oauthbearer.expected.issuer=idp\nsasl.oauthbearer.expected.audience=kafka"
    );
    let node = Secured::start("SASL_SSL", &settings);
    let token = fs::read_to_string(expand("@/alice.jwt")).unwrap();
    node.expect(&format!("bearer {}", token.trim()), "GET /config", 200);
    node.expect(&format!("Bearer {}.", token.rsplit_once('.').unwrap().0), "GET /config", 401);
    node.expect(ADMIN, "GET /config", 401);
}

#[test]
fn a_certificate_logs_in_and_a_listener_that_takes_none_does_not_open() {
    let rules = "ssl.principal.mapping.rules=RULE:.*carol.*/admin/,DEFAULT";
    let node = Secured::start("SSL", &format!("ssl.client.auth=requested\n{rules}"));
    for (login, status) in [("@carol", 200), ("@names", 403), ("@expired", 0), ("", 401), (ADMIN, 401)] {
        node.expect(login, "GET /config", status);
    }
    for (listener, setting) in [
        ("127.0.0.1:0", ""),
        ("https://127.0.0.1:0", "listener.name.https.ssl.client.auth=none"),
        ("https://127.0.0.1:0", "listener.name.l.ssl.truststore.location=@/trust.jks"),
    ] {
        let files = Files::new();
        files.format_single("SSL", &format!("ssl.client.auth=required\n{setting}"));
        spawn(&files, listener).exits(1, "authenticates clients by their certificates");
    }
}

#[test]
fn the_rights_on_a_subject_are_those_on_its_topic() {
    let node = Secured::start("SASL_SSL", SASL);
    let requests = [
        ("GET /associations/resources/-/T", "describe read write delete describe-configs alter-configs"),
        ("GET /subjects/T-value/versions/latest", "read write"),
        ("GET /schemas/ids/1?subject=T-value", "read write"),
        (&format!("POST /subjects/T-value {INT}"), "read write"),
        (&format!("POST /compatibility/subjects/T-value/versions {INT}"), "read write"),
        (&format!("POST /subjects/T-key/versions {INT}"), "write"),
        ("GET /config/T-value?defaultToGlobal=true", "read write describe-configs alter-configs"),
        (r#"PUT /config/T-value {"compatibility":"FULL"}"#, "write alter-configs"),
        (r#"PUT /mode/T-value {"mode":"READWRITE"}"#, "alter-configs"),
        (r#"PUT /config {"compatibility":"FULL"}"#, ""),
        (r#"PUT /config/:.c: {"compatibility":"FULL"}"#, ""),
        (r#"PUT /mode/T-value?force=true {"mode":"IMPORT"}"#, ""),
        ("DELETE /subjects/T-value", "delete"),
    ];
    for operation in requests[0].1.split(' ') {
        node.expect(ADMIN, &format!("POST /subjects/{operation}-value/versions {INT}"), 200);
        node.admin(&format!("acl add User:bob {operation} --topic {operation}"));
        for (request, allowed) in requests {
            let status = if allowed.split(' ').any(|it| it == operation) { 200 } else { 403 };
            node.expect(BOB, &request.replace("T-", &format!("{operation}-")), status);
        }
        node.admin(&format!("acl delete User:bob {operation} --topic {operation}"));
    }
    node.admin("acl add User:bob write --topic a-b");
    node.admin("acl add User:bob write --topic shop. --prefix");
    for (subjects, status) in [
        ("a-b-key :.c:a-b-value a-b-x.Order a-b-Order a-b shop.Order shop.common-types.proto", 200),
        ("a-value a-b-c-value a-b-c a-b-c.proto a-b-value-value :.a-b:value x.Order", 403),
    ] {
        for subject in subjects.split(' ') {
            node.expect(BOB, &format!("POST /subjects/{subject}/versions {INT}"), status);
        }
    }
    node.admin("acl add User:bob alter-configs --topic a-b --deny");
    node.expect(BOB, r#"PUT /config/a-b-key {"compatibility":"NONE"}"#, 403);
}

#[test]
fn no_route_shows_a_schema_of_another_topic_unless_a_readable_one_refers_to_it() {
    let node = Secured::start("SASL_SSL", SASL);
    node.admin("acl add User:bob all --topic own --prefix");
    let schema = r#"{"type":"enum","name":"E","symbols":["classified"]}"#;
    let body = json!({"schema": schema, "metadata": {"properties": {"k": "v"}}});
    let entry = node.expect(ADMIN, &format!("POST /subjects/hr-value/versions {body}"), 200);
    let guid = serde_json::from_str::<Value>(&entry).unwrap()["guid"].as_str().unwrap().to_owned();
    node.expect(ADMIN, &format!("POST /subjects/:.c:hr-value/versions {body}"), 200);
    node.expect(ADMIN, r#"PUT /config/own-key {"alias":"hr-value"}"#, 200);
    let referrer = |subject: &str| {
        let references = json!([{"name": "E", "subject": subject, "version": 1}]);
        json!({"schema": r#"{"type":"array","items":"E"}"#, "references": references})
    };
    let reads = format!(
        "/subjects/S/versions /subjects/S/versions/1 /subjects/S/versions/latest/schema /subjects/S/versions/1/referencedby \
         /subjects/S/metadata?key=k&value=v /contexts/.c/subjects/hr-value/versions/1 /contexts/.c/schemas/ids/1 \
         /schemas/ids/1?subject=S /schemas/ids/1/schema?subject=own-value /schemas/ids/1/subjects /schemas/ids/1/versions \
         /schemas/guids/{guid} /schemas/guids/{guid}/ids"
    );
    for subject in ["hr-value", ":.:hr-value", ":.c:hr-value", "own-key"] {
        let mut requests = Vec::from_iter(reads.split(' ').map(|path| format!("GET {}", path.replace('S', subject))));
        for path in ["subjects/S", "subjects/S/versions?format=resolved", "compatibility/subjects/S/versions"] {
            requests.push(format!("POST /{} {INT}", path.replace('S', subject)));
            requests.push(format!("POST /{} {}", path.replace('S', "own-value"), referrer(subject)));
        }
        requests.push(format!(r#"PUT /config/own-value {{"alias":"{subject}"}}"#));
        requests.push(format!("DELETE /subjects/{subject}"));
        for request in requests {
            let (status, body) = node.call(BOB, &request);
            assert!([403, 404, 422].contains(&status) && !body.contains("classified"), "{request}: {status} {body}");
        }
    }
    for list in
        ["/subjects", "/subjects?subjectPrefix=hr", "/schemas?subjectPrefix=:*:&deleted=true", "/contexts/.c/schemas"]
    {
        assert_eq!(node.expect(BOB, &format!("GET {list}"), 200), "[]");
    }
    node.expect(ADMIN, &format!("POST /subjects/own-value/versions {}", referrer("hr-value")), 200);
    assert!(node.expect(BOB, "GET /subjects/hr-value/versions/1?deleted=true", 200).contains("classified"));
    node.expect(BOB, "GET /subjects/:.c:hr-value/versions/1", 403);
}

#[test]
fn rejected_passwords_certificates_and_rights_are_in_the_audit_log() {
    let log = audit::Log::new();
    let certificates = "listener.name.l.ssl.client.auth=requested\nlistener.name.https.ssl.client.auth=requested";
    let node =
        Secured::start("SASL_SSL", &format!("{SASL}\n{certificates}\nmilena.audit.log={}", log.path().display()));
    for (login, status) in
        [("bob:a-secret", 401), ("Bearer secret", 401), ("secret x", 401), ("@expired", 0), (BOB, 403)]
    {
        node.expect(login, "GET /subjects/s/versions", status);
    }
    node.expect(BOB, &format!("POST /subjects/s/versions {INT}"), 403);
    let expired = format!("ssl.keystore.location={}", node.files.key_store("expired", "expired"));
    let wrong = ["admin", "unknown"].map(|user| node.files.login("SCRAM-SHA-512", user, "b-secret"));
    for client in wrong.into_iter().chain([node.files.client("tls", &expired)]) {
        assert_output(&node.server, &format!("topic list {client}"), 1, "");
    }
    node._node.stop();
    let expected = "registry login null bob {mechanism:Basic}
        registry login null  {mechanism:Bearer}
        registry login null  {mechanism:null}
        registry login null  {mechanism:TLS}
        registry access User:bob s {operation:read}
        registry schema.register User:bob s {id:null,version:null}
        protocol login null admin {mechanism:SCRAM-SHA-512}
        protocol login null unknown {mechanism:SCRAM-SHA-512}
        protocol login null  {mechanism:TLS}";
    log.assert(|_| true, "via action principal resource details", expected);
}
