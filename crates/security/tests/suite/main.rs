//! Clients and listeners, configured with Kafka's settings and connected in memory.

mod certificates;
mod msk;
mod mutations;
mod oauth;
mod reload;
mod sasl;
#[path = "../../src/seeded.rs"]
mod seeded;
mod stores;
mod tls;
mod unsecured;

use milena_security::{ListenerSpec, NodeSecurity, Properties, Protocol, Target};

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/");

/// Parses `key=value|key=value`. A value `@name` is the path of a test file, and `<name` is its text on one line.
fn properties(text: &str) -> Properties {
    let value = |text: &str| match text.split_at_checked(1) {
        Some(("@", name)) => format!("{DATA}{name}"),
        Some(("<", name)) => std::fs::read_to_string(format!("{DATA}{name}")).unwrap().replace('\n', " "),
        _ => text.to_owned(),
    };
    text.split('|').filter_map(|entry| entry.split_once('=')).map(|(key, text)| (key, value(text))).collect()
}

/// A node with the one listener `L`.
fn node(protocol: &str, target: Option<Target>, settings: &Properties) -> NodeSecurity {
    let protocol = Protocol::from_name(protocol).unwrap();
    NodeSecurity::new(vec![ListenerSpec { name: "L".into(), protocol, accepts: true, target }], settings)
}

/// The settings for a certificate that has `ec.key`.
fn identity(name: &str) -> String {
    format!("ssl.keystore.key=<ec.key|ssl.keystore.certificate.chain=<{name}.crt")
}

/// Asserts that the listener is rejected with `expected` in the error, and without a password.
fn assert_invalid(protocol: &str, settings: &str, expected: &str) {
    let error = node(protocol, None, &properties(settings)).listener("L").err().expect(settings).to_string();
    assert!(error.contains(expected) && !error.contains("-secret"), "{error}");
}
