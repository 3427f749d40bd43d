//! PLAIN and SCRAM.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_security::sasl::{
    Login, SaslError, SaslServer, ScramAccount, ScramCredential, ScramMechanism, ScramName, Step,
};
use milena_security::{ClientSecurity, Protocol, Target};

use crate::{assert_invalid, node, properties};

pub(crate) const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub(crate) const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
pub(crate) const USER: &str = "a,=2Cü";

fn settings() -> String {
    let jaas =
        |name: &str| format!("listener.name.l.{}.sasl.jaas.config={MODULE} 'user_{USER}'=pw;", name.to_lowercase());
    format!("sasl.enabled.mechanisms={}|{}", MECHANISMS.join(","), MECHANISMS.map(jaas).join("|"))
}

fn salted(scram: ScramMechanism) -> Vec<u8> {
    scram.salted_password("pw", b"salt", 4096.try_into().unwrap())
}

/// Has [`USER`], and for SCRAM also `bob`, with the password `pw`.
pub(crate) fn server(more: &str) -> Arc<SaslServer> {
    let node = node("SASL_PLAINTEXT", None, &properties(&format!("{}|{more}", settings())));
    let passwords = ScramMechanism::ALL.map(salted);
    node.set_credentials(Box::new(move |scram, name| {
        let user = match name {
            ScramName::User(user) => user,
            ScramName::Token(id) => {
                let remaining = Duration::from_secs(1000);
                return (id == "id").then(|| ScramAccount::Token {
                    owner: "bob".into(),
                    hmac: b"pw!".into(),
                    remaining,
                });
            }
        };
        let (stored_key, server_key) = scram.server_keys(&passwords[scram.id() as usize - 1]);
        [USER, "bob"].contains(&user).then(|| {
            ScramAccount::User(ScramCredential { salt: b"salt".into(), stored_key, server_key, iterations: 4096 })
        })
    }));
    Arc::clone(node.listener("L").unwrap().unwrap().sasl().unwrap())
}

pub(crate) fn login(mechanism: &str, user: &str, password: &str) -> Arc<Login> {
    let settings =
        format!("sasl.mechanism={mechanism}|sasl.jaas.config={MODULE} username='{user}' password={password};");
    ClientSecurity::new(Protocol::from_name("SASL_PLAINTEXT").unwrap(), &properties(&settings)).unwrap().login.unwrap()
}

/// Runs an exchange in which `tamper` sees every message. Returns the user and the session's lifetime.
pub(crate) fn run(
    server: &SaslServer,
    login: &Login,
    mut tamper: impl FnMut(Vec<u8>) -> Vec<u8>,
) -> Result<(String, Option<Duration>), SaslError> {
    let (mut exchange, (mut client, mut message)) =
        (server.begin(login.mechanism.name()).unwrap(), login.begin("").unwrap());
    loop {
        match server.step(&mut exchange, &tamper(message))? {
            Step::Continue(token) => message = client.step(&tamper(token))?.unwrap(),
            Step::Done { token, user, lifetime } => {
                assert_eq!(client.step(&token), Ok(None));
                return Ok((user, lifetime));
            }
        }
    }
}

#[test]
fn only_the_right_password_of_a_known_user_logs_in() {
    let server = server("connections.max.reauth.ms=7000|listener.name.l.plain.connections.max.reauth.ms=0");
    for mechanism in MECHANISMS {
        let attempt = |user, password| run(&server, &login(mechanism, user, password), |message| message);
        assert_eq!(attempt(USER, "pw"), Ok((USER.into(), (mechanism != "PLAIN").then_some(Duration::from_secs(7)))));
        assert_eq!(attempt(USER, "pw2").unwrap_err(), attempt("other", "pw").unwrap_err());
        assert_eq!(attempt("bob", "pw").is_ok(), mechanism != "PLAIN");
        assert!(attempt("bob", "pw tokenauth=true").is_err());
    }
    assert!(server.begin("plain").is_none());
}

#[test]
fn a_delegation_token_logs_in_as_its_owner_until_it_expires() {
    let server = server("");
    for mechanism in &MECHANISMS[1..] {
        let attempt = |password| run(&server, &login(mechanism, "id", password), |message| message);
        let (user, lifetime) = attempt("cHch tokenauth=true").unwrap();
        assert_eq!((&*user, lifetime.unwrap().as_secs().div_ceil(1000)), ("bob", 1));
        assert!(attempt("cHch").is_err() && attempt("cHci tokenauth=true").is_err());
    }
}

#[test]
fn a_plain_message_has_three_parts() {
    let server = server("");
    for (message, error) in [
        ("U U pw", None),
        ("admin U pw", Some(SaslError::AuthorizationId)),
        ("", Some(SaslError::PlainParts(1))),
        (" U pw ", Some(SaslError::PlainParts(4))),
        (" U ", Some(SaslError::Empty("password"))),
        ("  pw", Some(SaslError::Empty("username"))),
    ] {
        let message = message.replace(' ', "\0").replace('U', USER);
        assert_eq!(server.step(&mut server.begin("PLAIN").unwrap(), message.as_bytes()).err(), error);
    }
}

#[test]
fn scram_checks_the_header_and_the_nonce_of_a_valid_proof() {
    let (server, salted) = (server(""), salted(ScramMechanism::Sha256));
    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
    let attempt = |header: &str, extension: &str, nonce: &str| {
        let (mut exchange, bare) = (server.begin("SCRAM-SHA-256").unwrap(), format!("n=bob,r=abc{extension}"));
        let Step::Continue(token) = server.step(&mut exchange, format!("{header}{bare}").as_bytes())? else { panic!() };
        let token = String::from_utf8(token).unwrap();
        let signed =
            format!("c={},r={}", STANDARD.encode(header), nonce.replace('*', &token[2..token.find(',').unwrap()]));
        let signature = sign(&ScramMechanism::Sha256.server_keys(&salted).0, &format!("{bare},{token},{signed}"));
        let proof: Vec<_> =
            sign(&salted, "Client Key").as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        server.step(&mut exchange, format!("{signed},p={}", STANDARD.encode(proof)).as_bytes())
    };
    for (header, extension, nonce, is_valid) in [
        ("n,,", ",other=1,tokenauth=false", "*", true),
        ("n,a=bob,", "", "*", true),
        ("n,,", "", "abc*", true),
        ("n,,", "", "abc", false),
        ("n,,", "", "x*", false),
        ("n,a=admin,", "", "*", false),
        ("y,,", "", "*", false),
        ("p=tls-unique,,", "", "*", false),
    ] {
        assert_eq!(attempt(header, extension, nonce).is_ok(), is_valid, "{header} {extension} {nonce}");
    }
}

#[test]
fn an_invalid_setting_is_named_with_the_cause() {
    const JAAS: &str = "listener.name.l.plain.sasl.jaas.config";
    assert_invalid("SASL_PLAINTEXT", "", "sasl.enabled.mechanisms: the default, GSSAPI, cannot be used");
    for (setting, expected) in [
        ("sasl.enabled.mechanisms=PLAIN,NTLM", "\"NTLM\" is not supported"),
        (&format!("{JAAS}=|sasl.jaas.config={MODULE};"), &format!("{JAAS}: it is not set")),
        (&format!("{JAAS}={MODULE} user_a=my-secret"), &format!("{JAAS}: expected an option or ;")),
        (&format!("{JAAS}=my.Module required;"), &format!("{JAAS}: the login module \"my.Module\"")),
        ("listener.name.l.plain.sasl.server.callback.handler.class=my.Handler", "my.Handler"),
        ("listener.name.l.scram-sha-256.sasl.login.class=my.Login", "my.Login"),
    ] {
        assert_invalid("SASL_PLAINTEXT", &format!("{}|{setting}", settings()), expected);
    }
}

#[test]
fn a_node_without_a_login_does_not_connect_anonymously() {
    for (settings, expected) in [
        (String::new(), "sasl.enabled.mechanisms"),
        (settings(), "sasl.mechanism.controller.protocol"),
        (settings() + "|sasl.mechanism.controller.protocol=PLAIN", "listener.name.l.plain.sasl.jaas.config"),
    ] {
        let node = node("SASL_PLAINTEXT", Some(Target::Controller), &properties(&settings));
        assert_eq!(node.client(Target::Controller).unwrap_err().key, expected);
    }
}

#[test]
fn a_sent_password_is_hashed_once_and_only_valid_while_its_credential_is() {
    let node = node("SASL_PLAINTEXT", None, &properties(&settings()));
    let server = Arc::clone(node.listener("L").unwrap().unwrap().sasl().unwrap());
    for (password, other) in [("old", "new"), ("new", "old")] {
        let scram = ScramMechanism::Sha512;
        let keys = scram.server_keys(&scram.salted_password(password, b"salt", 4096.try_into().unwrap()));
        node.set_credentials(Box::new(move |mechanism, name| {
            let (stored_key, server_key) = keys.clone();
            let credential = ScramCredential { salt: b"salt".into(), stored_key, server_key, iterations: 4096 };
            (mechanism == scram && matches!(name, ScramName::User("bob"))).then_some(ScramAccount::User(credential))
        }));
        assert_eq!(server.verify_password("bob", other), None);
        assert_eq!(server.recognize_password("bob", password), None);
        assert_eq!(server.verify_password("bob", password).as_deref(), Some("bob"));
        assert_eq!(server.verify_password("bob", other), None);
        assert_eq!(server.recognize_password("bob", password).as_deref(), Some("bob"));
    }
    node.set_credentials(Box::new(|_, _| None));
    assert_eq!(server.verify_password("bob", "new"), None);
}

#[test]
fn a_sent_password_is_valid_only_for_the_enabled_mechanisms() {
    for (enabled, name, password, user) in [
        ("PLAIN", USER, "pw", Some(USER)),
        ("PLAIN", USER, "", None),
        ("PLAIN", "bob", "pw", None),
        ("PLAIN", "id", "cHch", None),
        ("SCRAM-SHA-256", "id", "cHch", Some("bob")),
        ("SCRAM-SHA-256", "id", "pw", None),
        ("SCRAM-SHA-256", "eve", "pw", None),
    ] {
        let server = server(&format!("sasl.enabled.mechanisms={enabled}"));
        assert_eq!(server.verify_password(name, password).as_deref(), user, "{enabled} {name}:{password}");
    }
}
