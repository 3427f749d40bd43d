//! Seeded mutations of valid input: no parser panics, and no changed message logs in.

use crate::sasl::{MECHANISMS, MODULE, USER, login, run, server};
use crate::seeded::{assert_mixed, mutate, rounds};
use crate::{DATA, identity, node, properties};

#[test]
fn damaged_stores_cause_no_panic() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // Without a store password, the damage gets past the checksum.
    let settings = properties(&format!("ssl.keystore.location={}|ssl.key.password=key-secret", file.path().display()));
    for (names, count) in
        [("unprotected.p12", 1000), ("rsa.jks", 200), ("ec-pbes2.key names.crt", 150), ("ec-3des.key v1.crt", 150)]
    {
        let original: Vec<_> =
            names.split(' ').flat_map(|name| std::fs::read(format!("{DATA}{name}")).unwrap()).collect();
        assert_mixed(rounds(count).map(|mut rng| {
            std::fs::write(&file, mutate(&mut rng, &original)).unwrap();
            node("SSL", None, &settings).listener("L").is_ok()
        }));
    }
}

#[test]
fn damaged_jaas_entries_cause_no_panic() {
    let mut settings = properties("sasl.enabled.mechanisms=PLAIN");
    assert_mixed(rounds(3000).map(|mut rng| {
        let options = mutate(&mut rng, " /* ü */ a=\"\\101\\\"é\" // c\n'user_b'=c;".as_bytes());
        settings
            .set("listener.name.l.plain.sasl.jaas.config", &format!("{MODULE}{}", String::from_utf8_lossy(&options)));
        node("SASL_PLAINTEXT", None, &settings).listener("L").is_ok()
    }));
}

#[test]
fn damaged_mapping_rules_cause_no_panic() {
    use rustls::pki_types::pem::PemObject;
    let chain = [rustls::pki_types::CertificateDer::from_pem_file(format!("{DATA}names.crt")).unwrap()];
    let mut settings = properties(&identity("ec"));
    assert_mixed(rounds(500).map(|mut rng| {
        let rules = mutate(&mut rng, r"RULE:.*CN=(?<n>[^,]+),(.*)/$1é\/${n}$21/U, DEFAULT".as_bytes());
        settings.set("ssl.principal.mapping.rules", &String::from_utf8_lossy(&rules));
        node("SSL", None, &settings).listener("L").is_ok_and(|it| it.unwrap().tls().unwrap().user(Some(&chain)).is_ok())
    }));
}

#[test]
fn no_changed_sasl_message_logs_in() {
    let server = server("");
    for (mechanism, messages) in MECHANISMS.into_iter().zip([1, 3, 3]) {
        let login = login(mechanism, USER, "pw");
        for mut rng in rounds(500) {
            let mut remaining = rng.i32(1..=messages);
            let outcome = run(&server, &login, |message| {
                remaining -= 1;
                if remaining == 0 { mutate(&mut rng, &message) } else { message }
            });
            assert!(outcome.is_err());
        }
    }
}
