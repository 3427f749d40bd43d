//! Replacing the stores of a listener.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use milena_security::Target;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::{DATA, identity, node, properties};

#[test]
fn new_stores_must_keep_the_subject_the_names_and_the_trust_between_nodes() {
    const CHAIN: &str = "listener.name.l.ssl.keystore.certificate.chain";
    for (certificate, allowed, error) in [
        ("chained", "", None),
        ("v1", "", Some("the subject changes")),
        ("v1", "ssl.allow.dn.changes=true|ssl.allow.san.changes=true", None),
        ("fewer-names", "", Some("lacks the name IP:127.0.0.1")),
        ("stranger", "", Some("the trust store rejects")),
    ] {
        let settings = format!("{}|ssl.truststore.location=@ca.crt|{allowed}", identity("ec"));
        let node = node("SSL", Some(Target::Broker), &properties(&settings));
        let current =
            || (node.listener("L").unwrap().unwrap().tls().unwrap(), node.client(Target::Broker).unwrap().tls.unwrap());
        let (before, new) = (current(), properties(&format!("{settings}|{CHAIN}=<{certificate}.crt")));
        let outcome = node.validate(&new, &[CHAIN]);
        assert_eq!(outcome.as_ref().err().map(|it| it.reason.contains(error.unwrap())), error.map(|_| true));
        assert!(node.validate(&new, &["log.retention.ms"]).is_ok() && Arc::ptr_eq(&before.0, &current().0));
        assert_eq!(node.reload(Some(&new)), [("L".to_owned(), outcome)]);
        assert_eq!(node.reload(None), []);
        assert_eq!([Arc::ptr_eq(&before.0, &current().0), Arc::ptr_eq(&before.1, &current().1)], [error.is_some(); 2]);
    }
}

#[test]
fn each_change_of_a_file_is_tried_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |names: [&str; 2]| {
        std::fs::write(&file, names.map(|name| std::fs::read(format!("{DATA}{name}")).unwrap()).concat()).unwrap();
    };
    write(["ec.key", "ec.crt"]);
    let node = node("SSL", None, &properties(&format!("ssl.keystore.location={}", file.path().display())));
    for (names, is_valid) in [(["ec.key", "rsa.crt"], false), (["rsa.crt", "rsa-pkcs1.key"], true)] {
        assert_eq!(node.reload(None), []);
        write(names);
        assert_eq!(node.reload(None)[0].1.is_ok(), is_valid);
    }
}

#[test]
fn a_renewed_certificate_is_loaded_once_it_is_valid() {
    let old = properties(&format!("{}|ssl.truststore.location=@ca.crt", identity("ec")));
    let (node, delay) = (node("SSL", Some(Target::Broker), &old), Duration::from_secs(2));
    // The signature of a certificate that is itself in the trust store is not checked.
    let mut der = CertificateDer::from_pem_file(format!("{DATA}ec.crt")).unwrap().to_vec();
    let valid_from = jiff::Timestamp::now() + delay;
    let not_before = valid_from.strftime("%y%m%d%H%M%SZ").to_string();
    let at = der.windows(not_before.len()).position(|time| time == b"200101000000Z").unwrap();
    der[at..][..not_before.len()].copy_from_slice(not_before.as_bytes());
    let pem = format!("-----BEGIN CERTIFICATE----- {} -----END CERTIFICATE-----", BASE64_STANDARD.encode(der));
    let new =
        format!("ssl.keystore.key=<ec.key|ssl.keystore.certificate.chain={pem}|ssl.truststore.certificates={pem}");

    let mut outcomes = node.reload(Some(&properties(&new)));
    assert!(outcomes[0].1.is_err() || jiff::Timestamp::now().as_second() >= valid_from.as_second());
    std::thread::sleep(delay);
    outcomes.extend(node.reload(None));
    assert_eq!(outcomes.last(), Some(&("L".to_owned(), Ok(()))));
}

#[test]
fn a_listener_that_is_inserted_with_older_settings_gets_the_latest_stores() {
    let old = properties(&identity("ec"));
    let node = node("SSL", None, &old);
    let spec = node.specs().next().unwrap();
    node.remove("L");
    assert_eq!(node.reload(Some(&properties(&identity("chained")))), []);
    node.insert(spec, &old).unwrap();
    assert_eq!(node.reload(None), [("L".to_owned(), Ok(()))]);
}
