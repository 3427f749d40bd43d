//! Seeded mutations of valid input: no parser panics, and no changed message logs in.

use fastrand::Rng;

use crate::sasl::{MECHANISMS, MODULE, USER, login, run, server};
use crate::{DATA, identity, node, properties};

/// One generator for each round. `MILENA_ROUNDS` multiplies their number.
pub(crate) fn rounds(count: u64) -> impl Iterator<Item = Rng> {
    let variable = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let mut rng = Rng::with_seed(variable("MILENA_SEED"));
    println!("MILENA_SEED={}", rng.get_seed());
    (0..count * variable("MILENA_ROUNDS")).map(move |_| rng.fork())
}

pub(crate) fn mutate(rng: &mut Rng, original: &[u8]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    while bytes == original || (rng.bool() && !bytes.is_empty()) {
        let (at, other) = (rng.usize(..bytes.len()), original[rng.usize(..original.len())]);
        match rng.u8(..10) {
            0 => bytes.truncate(at),
            1 => drop(bytes.remove(at)),
            2 => bytes.insert(at, other),
            3..6 => bytes[at] = other,
            6 => bytes[at] = [0, 0x80, 0x84, 0x88, 0xff][rng.usize(..5)],
            _ => bytes[at] ^= 1 << rng.u8(..8),
        }
    }
    bytes
}

/// The mutations must reach beyond the first check, and must not all be harmless.
fn assert_mixed(outcomes: impl Iterator<Item = bool>) {
    let outcomes: Vec<_> = outcomes.collect();
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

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
