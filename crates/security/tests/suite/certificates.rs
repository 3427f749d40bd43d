//! Handshakes with generated certificates and host names, and the same handshakes in the JDK.

mod cases;
mod issue;

use std::process::Command;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use milena_security::{ClientSecurity, Protocol, explain};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use crate::tls::connect;
use crate::{identity, node, properties};
use cases::{Case, Verdict};
use issue::Key;

/// Signs with `rsa_pss_pss_sha256`, which differs from rustls's scheme only in its number.
#[derive(Debug, Clone)]
struct PssKey(Arc<dyn SigningKey>);

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

impl Signer for PssKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.0.choose_scheme(&[SignatureScheme::RSA_PSS_SHA256]).unwrap().sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        0x0809.into()
    }
}

/// The principal of a client, nothing for a server, or the error.
fn milena(case: &Case, version: &str) -> Result<String, String> {
    let pem = |der| format!("-----BEGIN CERTIFICATE----- {} -----END CERTIFICATE----- ", BASE64_STANDARD.encode(der));
    let trust = format!("ssl.truststore.certificates={}", String::from_iter(case.trusted.iter().map(pem)));
    let (server, client) = match case.host {
        Some(_) => (identity("ec"), trust),
        None => {
            (format!("{}|{trust}|ssl.client.auth=required", identity("ec")), "ssl.truststore.location=@ca.crt".into())
        }
    };
    let listener = node("SSL", None, &properties(&server)).listener("L").unwrap().unwrap().tls().unwrap();
    let client = properties(&format!("{client}|ssl.enabled.protocols={version}"));
    let mut client = ClientSecurity::new(Protocol::from_name("SSL").unwrap(), &client).unwrap().tls.unwrap();
    let mut server = Arc::clone(&listener.config);

    // A key store would check and sort the chain.
    let key = any_supported_type(&PrivateKeyDer::Pkcs8(case.key.pair().serialized_der().into())).unwrap();
    let key = if matches!(case.key, Key::Pss(_)) { Arc::new(PssKey(key)) } else { key };
    let chain = case.chain.iter().map(|der| der.clone().into()).collect();
    let presented = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    match case.host {
        Some(_) => Arc::make_mut(&mut server).cert_resolver = presented,
        None => Arc::make_mut(&mut client).client_auth_cert_resolver = presented,
    }
    let connection = connect(server, client, case.host.unwrap_or("localhost")).map_err(|error| explain(&error))?;
    Ok(listener.user(connection.peer_certificates()).unwrap().unwrap_or_default())
}

/// The result of [`milena`] for each case, from the JDK.
fn jdk(cases: &[Case]) -> Vec<Result<String, String>> {
    let encode = |values: &[Vec<u8>]| Vec::from_iter(values.iter().map(|it| BASE64_STANDARD.encode(it))).join(",");
    let lines = cases.iter().map(|case| {
        let key = BASE64_STANDARD.encode(case.key.pair().serialized_der());
        format!("{} {key} {} {}\n", case.host.unwrap_or_default(), encode(&case.chain), encode(&case.trusted))
    });
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cases"), String::from_iter(lines)).unwrap();
    // With this file, the JDK asks no name server.
    std::fs::write(dir.path().join("hosts"), "").unwrap();
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/certificates/Verdicts.java");
    run("javac", &["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-d", ".", source]);
    let output =
        run("java", &["-XX:TieredStopAtLevel=1", "-Djdk.net.hosts.file=hosts", "-cp", ".", "Verdicts", "cases"]);
    let verdicts = output.lines().map(|line| {
        let (verdict, text) = line.split_once(' ').unwrap();
        let text = String::from_utf8(BASE64_STANDARD.decode(text).unwrap()).unwrap();
        if verdict == "accepted" { Ok(text) } else { Err(text) }
    });
    verdicts.collect()
}

#[test]
fn every_certificate_and_host_name_has_its_verdict() {
    let cases = cases::all();
    assert!(cases.len() > 500);
    let mut failures = Vec::new();
    for case in cases.iter().chain([&cases::generated_for_underscore()]) {
        for version in ["TLSv1.2", "TLSv1.3"] {
            match (case.verdict, milena(case, version)) {
                (Verdict::Accepted, Ok(user)) if case.principal.is_none_or(|it| it == user) => {}
                (Verdict::Rejected, Err(error)) if error.contains("invalid peer certificate") => {}
                (Verdict::OnlyJava(remedy), Err(error)) if error.contains(remedy) => {}
                (_, result) => failures.push(format!("{} for {:?} in {version}: {result:?}", case.name, case.host)),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// In TLS 1.2, rustls offers such a scheme to no signer.
#[test]
fn a_pss_key_signs_the_handshake_within_its_parameters() {
    for case in cases::pss_keys() {
        assert_eq!(milena(&case, "TLSv1.3").is_ok(), case.verdict == Verdict::Accepted, "{}", case.name);
    }
}

#[test]
#[ignore = "needs Java 17"]
fn the_jdk_has_the_same_verdicts() {
    let cases = cases::all();
    let verdicts = jdk(&cases);
    assert_eq!(verdicts.len(), cases.len());
    let mut failures = Vec::new();
    let mut documented = 0;
    for (case, java) in cases.iter().zip(verdicts) {
        match (case.verdict, milena(case, "TLSv1.3"), java) {
            (Verdict::Accepted, Ok(ours), Ok(java)) if ours == java => {}
            (Verdict::Accepted, Ok(ours), Ok(_)) if cases::GARBLED_BY_JAVA_17.contains(&&*ours) => documented += 1,
            (Verdict::Rejected, Err(_), Err(_)) => {}
            (Verdict::OnlyJava(_), Err(_), Ok(_)) => documented += 1,
            (_, ours, java) => failures.push(format!("{} for {:?}: {ours:?}, in Java {java:?}", case.name, case.host)),
        }
    }
    println!("{} cases, {documented} with a documented difference", cases.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
