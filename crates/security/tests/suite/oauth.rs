//! OAUTHBEARER, with an identity provider on the loopback interface.

mod allowed;
mod grants;
mod key_sets;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use milena_security::sasl::{Login, SaslError, SaslServer, Step};
use milena_security::{ClientSecurity, NodeSecurity, Protocol, SecurityError};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::sasl::run;
use crate::seeded::{mutate, rounds};
use crate::{DATA, assert_invalid, identity, node, properties};

const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

fn key_pairs() -> (RsaKeyPair, EcdsaKeyPair) {
    let [rsa, ec] = ["rsa-pkcs1", "ec"].map(|name| PrivateKeyDer::from_pem_file(format!("{DATA}{name}.key")).unwrap());
    let ec = EcdsaKeyPair::from_pkcs8(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, ec.secret_der());
    (RsaKeyPair::from_der(rsa.secret_der()).unwrap(), ec.unwrap())
}

fn jwks(rsa_id: &str) -> Value {
    let (rsa, ec) = key_pairs();
    let (RsaPublicKeyComponents::<Vec<u8>> { n, e }, point) = (rsa.public_key().into(), ec.public_key().as_ref());
    let [n, e, x, y] = [&n, &e, &point[1..33], &point[33..]].map(|bytes| BASE64.encode(bytes));
    json!({"keys": [
        {"kty": "RSA", "kid": rsa_id, "n": n, "e": e},
        {"kty": "RSA", "kid": "encrypting", "use": "enc", "n": n, "e": e},
        {"kty": "RSA", "kid": "pss", "alg": "PS256", "n": n, "e": e},
        {"kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": y},
    ]})
}

/// A valid token of `alice` with these changes. The header and the claims are the same object. Times count from now.
fn token(changes: &Value) -> String {
    let mut fields =
        json!({"alg": "RS256", "kid": "rsa", "sub": "alice", "iss": "idp", "aud": "first", "iat": 0, "exp": 3000});
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    let object = fields.as_object_mut().unwrap();
    object.extend(changes.as_object().unwrap().clone());
    object.values_mut().filter(|it| it.is_number()).for_each(|time| *time = json!(now + time.as_i64().unwrap()));
    let ((rsa, ec), rng) = (key_pairs(), SystemRandom::new());
    let signed = format!("{0}.{0}", BASE64.encode(fields.to_string()));
    let with_rsa = |padding: &'static dyn RsaEncoding| {
        let mut signature = vec![0; 256];
        rsa.sign(padding, &rng, signed.as_bytes(), &mut signature).map(|()| signature).unwrap()
    };
    let signature = match fields["alg"].as_str().unwrap() {
        "none" => Vec::new(),
        "ES256" => ec.sign(&rng, signed.as_bytes()).unwrap().as_ref().to_vec(),
        "RS512" => with_rsa(&signature::RSA_PKCS1_SHA512),
        "PS256" => with_rsa(&signature::RSA_PSS_SHA256),
        _ => with_rsa(&signature::RSA_PKCS1_SHA256),
    };
    format!("{signed}.{}", BASE64.encode(signature))
}

/// An HTTPS server that records the requests. It responds with each of `failures`, and then always with `response`.
#[derive(Clone)]
struct Provider {
    url: String,
    response: Arc<Mutex<(u16, Value)>>,
    failures: Arc<Mutex<Vec<u16>>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Provider {
    fn start(body: Value) -> Self {
        milena_testkit::wait::arm_watchdog();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}/", listener.local_addr().unwrap());
        let provider = Self {
            url,
            response: Arc::new(Mutex::new((200, body))),
            failures: Arc::default(),
            requests: Arc::default(),
        };
        let tls = node("SSL", None, &properties(&identity("ec"))).listener("L").unwrap().unwrap().tls().unwrap();
        let serving = provider.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                _ = serving
                    .serve(StreamOwned::new(ServerConnection::new(Arc::clone(&tls.config)).unwrap(), socket.unwrap()));
            }
        });
        provider
    }

    fn serve(&self, stream: impl Read + Write) -> std::io::Result<()> {
        let (mut stream, mut request) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut request)? > 2 {}
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request)?;
        self.requests.lock().unwrap().push(request);
        let (status, body) = self.response.lock().map(|it| (it.0, it.1.to_string())).unwrap();
        let status = self.failures.lock().unwrap().pop().unwrap_or(status);
        stream
            .get_mut()
            .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
    }

    fn respond(&self, status: u16, body: Value) {
        *self.response.lock().unwrap() = (status, body);
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn jaas(options: &str) -> String {
    format!(
        "sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required ssl.truststore.location='{DATA}ca.crt' {options};"
    )
}

/// `~` stands for `sasl.oauthbearer.`.
fn settings(url: &str, more: &str) -> String {
    let handler = format!("sasl.server.callback.handler.class={PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let own = format!("sasl.enabled.mechanisms=OAUTHBEARER|{handler}|listener.name.l.oauthbearer.{}", jaas(""));
    let expected = "~expected.issuer=idp|~expected.audience=first,second|~clock.skew.seconds=600";
    format!("{own}|{expected}|~jwks.endpoint.url={url}|{more}").replace("|~", "|sasl.oauthbearer.")
}

fn start(url: &str, more: &str) -> (Arc<SaslServer>, NodeSecurity) {
    let node = node("SASL_PLAINTEXT", None, &properties(&settings(url, more)));
    (Arc::clone(node.listener("L").unwrap().unwrap().sasl().unwrap()), node)
}

fn login(url: &str, options: &str, more: &str) -> Result<Arc<Login>, SecurityError> {
    let text = format!("sasl.mechanism=OAUTHBEARER|{}|~token.endpoint.url={url}|{more}", jaas(options));
    let text = text.replace("|~", "|sasl.oauthbearer.");
    assert!(text.split('|').filter_map(|it| it.split_once('=')).all(|(key, _)| ClientSecurity::reads(key)), "{text}");
    Ok(ClientSecurity::new(Protocol::from_name("SASL_PLAINTEXT").unwrap(), &properties(&text))?.login.unwrap())
}

fn message(changes: &Value) -> String {
    format!("n,,\x01auth=Bearer {}\x01\x01", token(changes))
}

/// The user, and the session's lifetime in thousands of seconds.
fn attempt(server: &SaslServer, message: impl AsRef<[u8]>) -> Result<(String, u64), SaslError> {
    let mut exchange = server.begin("OAUTHBEARER").unwrap();
    match server.step(&mut exchange, message.as_ref())? {
        Step::Done { user, lifetime, .. } => Ok((user, lifetime.unwrap().as_secs().div_ceil(1000))),
        Step::Continue(challenge) => {
            assert_eq!(challenge, br#"{"status":"invalid_token"}"#);
            Err(server.step(&mut exchange, b"\x01").unwrap_err())
        }
    }
}

#[test]
fn the_key_store_for_the_provider_is_among_the_certificates_of_the_node() {
    let entry = jaas(&format!("ssl.keystore.location='{DATA}unprotected.p12'"));
    let (_, node) = start(&Provider::start(jwks("rsa")).url, &format!("listener.name.l.oauthbearer.{entry}"));
    assert!(node.certificates().iter().any(|(purpose, it)| purpose == "OAuth L" && !it.is_authority));
}

#[test]
fn the_signature_and_the_claims_are_checked() {
    let url = Provider::start(jwks("rsa")).url;
    let (server, _) = start(&url, "");
    let cases = json!({
        "": [{}, {"alg": "RS512"}, {"alg": "PS256"}, {"alg": "ES256", "kid": "ec"}, {"kid": null}, {"nbf": 20}, {"aud": ["x", "second"]}],
        "signature": [{"alg": "none"}, {"alg": "HS256"}, {"kid": "x"}, {"kid": "ec"}, {"kid": "pss"}, {"kid": "encrypting"}, {"crit": ["x"]}],
        "exp": [{"exp": null}, {"exp": -601}, {"exp": "9999999999"}],
        "iat": [{"iat": null}],
        "nbf": [{"nbf": 2000}, {"nbf": "1"}],
        "iss": [{"iss": null}, {"iss": "x"}],
        "aud": [{"aud": null}, {"aud": "x"}, {"aud": []}],
        "subject": [{"sub": null}, {"sub": " "}],
    });
    for part in ["", "signature", "exp", "iat", "nbf", "iss", "aud", "subject"] {
        for changes in cases[part].as_array().unwrap() {
            let expected = if part.is_empty() { Ok(("alice".into(), 3)) } else { Err(SaslError::Token(part)) };
            assert_eq!(attempt(&server, message(changes)), expected, "{changes}");
        }
    }
    assert_eq!(attempt(&server, message(&json!({"iat": -9, "exp": -3}))), Ok(("alice".into(), 0)));
    let (server, _) = start(
        &url,
        "~sub.claim.name=name|connections.max.reauth.ms=1000000|~expected.issuer=|~allow.unverified.issuer=true",
    );
    assert_eq!(attempt(&server, message(&json!({"name": "bob", "iss": null}))), Ok(("bob".into(), 1)));
}

#[test]
fn an_odd_token_gets_the_verdict_of_kafkas_broker() {
    let settings = "~expected.issuer=|~allow.unverified.issuer=true|~sub.claim.name=kid|~scope.claim.name=scp";
    let (server, _) = start(&Provider::start(jwks("rsa")).url, settings);
    let accepted = json!([
        {"scp": "a a"}, {"scp": []}, {"scp": true}, {"scope": ""}, {"iat": 2000}, {"aud": ["first", null]}, {"cty": "json"},
        {"crit": []}, {"crit": ["b64"], "b64": true},
    ]);
    let rejected = json!([
        {"scp": ""}, {"scp": " "}, {"scp": [""]}, {"scp": ["a", " a"]}, {"scp": [1]}, {"scp": [null]},
        {"iat": 3001}, {"iat": -(1_i64 << 40)}, {"nbf": 9, "exp": 5}, {"exp": 1_i64 << 54},
        {"jti": 1}, {"iss": 1}, {"sub": 1}, {"aud": ["first", 1]}, {"cty": "JWT"}, {"cty": 1}, {"x5t": 1}, {"b64": false},
    ]);
    let cases = [&accepted, &rejected].into_iter().flat_map(|cases| cases.as_array().unwrap());
    let passed: Value = cases.filter(|changes| attempt(&server, message(changes)).is_ok()).cloned().collect();
    assert_eq!(passed.to_string(), accepted.to_string());
}

#[test]
fn a_message_must_be_well_formed_and_its_token_unchanged() {
    let ((server, _), token) = (start(&Provider::start(jwks("rsa")).url, ""), token(&json!({})));
    let message = |header: &str, more: &str| format!("{header}\x01auth=Bearer {token}\x01{more}\x01");
    assert!(attempt(&server, message("n,a=alice,", "a=x\x01")).is_ok());
    assert_eq!(attempt(&server, message("n,a=admin,", "")), Err(SaslError::AuthorizationId));
    assert!(matches!(attempt(&server, message("n,,", "a_1=x\x01")), Err(SaslError::Credentials(_))));
    for mut rng in rounds(1000) {
        let changed = mutate(&mut rng, message("n,,", "").as_bytes());
        assert!(attempt(&server, &changed).is_err() || String::from_utf8_lossy(&changed).contains(&token));
    }
}

#[test]
fn an_unknown_key_id_causes_a_fetch_and_a_failure_keeps_the_keys() {
    let provider = Provider::start(jwks("old"));
    let (server, node) = start(&provider.url, "~jwks.endpoint.retry.backoff.max.ms=0");
    let accepted = |server| ["old", "new"].map(|id| attempt(server, message(&json!({"kid": id}))).is_ok());
    let refresh = |node: &NodeSecurity| (node.refresh_keys().len(), node.wait_for_keys(Duration::MAX).is_ok());
    assert_eq!((refresh(&node), provider.requests().len(), accepted(&server)), ((0, true), 1, [true, false]));
    provider.respond(503, json!({}));
    assert_eq!((refresh(&node), provider.requests().len(), accepted(&server)), ((0, false), 5, [true, false]));
    provider.respond(200, jwks("new"));
    assert_eq!((refresh(&node), accepted(&server)), ((1, true), [false, true]));

    let (limited, node) = start(&provider.url, "~jwks.endpoint.retry.backoff.max.ms=3600000");
    assert_eq!((accepted(&limited), refresh(&node), provider.requests().len()), ([false, true], (0, true), 7));
}

#[test]
fn a_client_gets_its_token_from_a_file_or_with_its_credentials() {
    let (file, provider) = (tempfile::NamedTempFile::new().unwrap(), Provider::start(json!({})));
    let file_url = format!("file://{}", file.path().display());
    std::fs::write(&file, jwks("rsa").to_string()).unwrap();
    let (server, _) = start(&file_url, "");
    let options = "clientId=id clientSecret=secret scope='a&b' extension_pool=p";
    let [from_file, granted] =
        [&file_url, &provider.url].map(|url| login(url, options, "sasl.login.retry.backoff.max.ms=0").unwrap());
    assert_eq!(run(&server, &from_file, |it| it), Err(SaslError::Token("signature")));
    std::fs::write(&file, token(&json!({})) + "\n").unwrap();
    assert_eq!(run(&server, &from_file, |it| it).unwrap().0, "alice");

    for (status, is_retriable) in [(200, false), (401, false), (503, true)] {
        provider.respond(status, json!({}));
        assert_eq!(granted.begin("").err().unwrap().is_retriable, is_retriable);
    }
    provider.respond(200, json!({"access_token": token(&json!({})), "expires_in": 3000}));
    assert_eq!(run(&server, &granted, |it| it).unwrap().0, "alice");
    assert!(granted.begin("").unwrap().1.ends_with(b"\x01pool=p\x01\x01"));
    let [.., last]: [String; 4] = provider.requests().try_into().unwrap();
    assert!(
        last.contains("Basic aWQ6c2VjcmV0") && last.ends_with("grant_type=client_credentials&scope=a%26b"),
        "{last}"
    );
}

#[test]
fn an_invalid_setting_is_named_with_the_cause() {
    let url = Provider::start(json!([])).url;
    for (more, expected) in [
        ("", "jwks.endpoint.url: not a JWKS"),
        ("~jwks.endpoint.url=", "needs a file:, http: or https: URL"),
        ("~expected.audience=,", "expected.audience: it is needed"),
        ("~expected.issuer=", "expected.issuer: it is needed"),
        ("~jwt.validator.class=my.Validator", "my.Validator"),
        ("sasl.server.callback.handler.class=", "the default ignores the keys"),
    ] {
        assert_invalid("SASL_PLAINTEXT", &settings(&url, more), expected);
    }
    assert_invalid("SASL_PLAINTEXT", &settings(&url, "").replace("ca.crt", "other-ca.crt"), "invalid peer certificate");
}
