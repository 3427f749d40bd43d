//! Replacing the stores of a listener.

use std::sync::Arc;

use milena_security::Target;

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
