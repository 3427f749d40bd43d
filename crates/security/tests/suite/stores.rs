//! Stores with several entries, and the roles of a node's certificate.

use milena_security::{ListenerSpec, NodeSecurity, Protocol, Severity, Target, inline_stores};

use crate::tls::check;
use crate::{DATA, assert_invalid, identity, node, properties};

const ROOT: &str = "ssl.truststore.location=@entries/root.crt";

fn store(kind: &str, name: &str) -> String {
    format!("ssl.{kind}store.location=@entries/{name}|ssl.{kind}store.password=store-secret")
}

#[test]
fn a_key_is_presented_with_its_own_chain_whatever_else_the_store_has() {
    for name in ["former.jks", "former.p12", "former.pem"] {
        check(&store("key", name), ROOT, "localhost", "ANONYMOUS");
    }
}

#[test]
fn of_several_keys_one_that_the_peer_accepts_is_presented() {
    for name in ["several.jks", "several.p12"] {
        let client = format!("{}|{ROOT}", store("key", name));
        let server = format!("{client}|ssl.client.auth=required");
        check(&server, &client, "localhost", "CN=client");
        check(&server, &client, "other", "CN=client");
        check(&format!("{server}|ssl.truststore.location=@entries/foreign.crt"), &client, "localhost", "CN=foreign");
    }
}

#[test]
fn stores_that_became_pem_text_give_the_same_principal() {
    for name in ["several.jks", "several.p12"] {
        let files = format!("{}|{ROOT}", store("key", name));
        let expanded = files.replace('@', DATA);
        let pairs = expanded.split('|').filter_map(|setting| setting.split_once('='));
        let mut settings = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        inline_stores(&mut settings).unwrap();
        let text = Vec::from_iter(settings.iter().map(|(key, value)| format!("{key}={value}"))).join("|");
        assert!(!text.contains("location") && !text.contains("password"));
        let client = format!("ssl.truststore.location=|{text}");
        let server = format!("{files}|ssl.client.auth=required");
        check(&server, &client, "localhost", "CN=client");
        check(&format!("{server}|ssl.truststore.location=@entries/foreign.crt"), &client, "localhost", "CN=foreign");
    }
}

#[test]
fn the_issuers_in_a_keys_chain_are_not_trusted() {
    for name in ["former.jks", "former.p12"] {
        check(&store("key", "several.jks"), &store("trust", name), "localhost", "ANONYMOUS");
        check(&store("key", "several.jks"), &store("trust", name), "other", "InvalidCertificate");
    }
}

#[test]
fn a_trust_store_without_readable_certificates_fails_only_where_it_is_used() {
    for (name, error) in [("trust.p12", "password is wrong or missing"), ("entries/empty.p12", "it has no certificate")]
    {
        let settings = format!("{}|ssl.truststore.location=@{name}", identity("ec"));
        check(&settings, "", "localhost", "ANONYMOUS");
        assert_invalid("SSL", &format!("{settings}|ssl.client.auth=required"), error);
        assert_invalid("SSL", &format!("{settings}|ssl.truststore.password=bad-secret"), "password is wrong");
        assert!(node("SSL", Some(Target::Broker), &properties(&settings)).client(Target::Broker).is_err());
    }
}

#[test]
fn only_a_listener_needs_a_key_in_its_key_store() {
    for name in ["trust.jks", "entries/empty.p12"] {
        let keyless = format!("ssl.keystore.location=@{name}");
        check(&identity("ec"), &keyless, "localhost", "ANONYMOUS");
        assert_invalid("SSL", &keyless, "with a private key");
    }
}

#[test]
fn a_certificate_is_checked_for_its_roles_at_the_start_and_at_a_renewal() {
    use Severity::{Certain, Likely, Possible};
    use Target::{Broker, Controller};
    for (certificate, client_auth, accepts, target, expected) in [
        ("server-only", "required", true, Some(Broker), Some(Certain)),
        ("server-only", "requested", true, Some(Controller), Some(Certain)),
        ("server-only", "none", true, Some(Broker), None),
        ("server-only", "required", true, None, None),
        ("server-only", "required", false, Some(Controller), Some(Likely)),
        ("server-only", "none", false, Some(Controller), Some(Possible)),
        ("carol", "required", false, Some(Controller), None),
        ("carol", "none", true, Some(Broker), Some(Certain)),
        ("expired", "none", true, None, Some(Likely)),
        ("stranger", "required", true, None, None),
        ("stranger", "none", true, Some(Broker), Some(Certain)),
        ("stranger", "none", true, Some(Controller), Some(Likely)),
    ] {
        let shared = "ssl.truststore.location=@ca.crt|ssl.allow.dn.changes=true|ssl.allow.san.changes=true";
        let settings = |name| properties(&format!("{}|{shared}|ssl.client.auth={client_auth}", identity(name)));
        let spec = ListenerSpec { name: "L".into(), protocol: Protocol { tls: true, sasl: false }, accepts, target };
        let start = |name| NodeSecurity::new(vec![spec.clone()], &settings(name));
        let problem = start(certificate).listener("L").unwrap().unwrap().take_problem();
        assert_eq!(problem.map(|it| it.severity), expected, "{certificate} {spec:?}");
        let renewal = start("ec").reload(Some(&settings(certificate)));
        assert_eq!(renewal[0].1.is_err(), expected >= Some(Likely), "{certificate} {spec:?}");
    }
}

#[test]
fn one_config_change_cannot_replace_the_authority_between_brokers() {
    let settings =
        |name, authority| properties(&format!("{}|ssl.truststore.location=@{authority}.crt", identity(name)));
    let node = node("SSL", Some(Target::Broker), &settings("ec", "ca"));
    let error = node.validate(&settings("stranger", "other-ca"), &["listener.name.l.ssl.keystore.key"]).unwrap_err();
    assert!(error.reason.contains("trust both CAs"), "{error}");
}
