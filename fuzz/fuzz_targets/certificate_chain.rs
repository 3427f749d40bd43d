//! A TLS handshake in which the client or the server presents a chain of edited certificates.
#![no_main]

use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use milena_fuzz::{EC_KEY, Edits, SEQUENCE, contents, der, elements, listener};
use milena_security::SecuredListener;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, SanType, SigningKey,
};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::sign::any_ecdsa_type;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

/// Bits of the input's first byte.
const OF_SERVER: u8 = 1;
/// The root has issued the leaf, which allows certificates that webpki rejects.
const DIRECT: u8 = 2;
/// The chain is the listener's own key store, and its root is the trust store.
const IN_STORES: u8 = 4;
const FORGED: u8 = 8;

const HOST: &str = "broker.example.test";
const BIT_STRING: u8 = 0x03;

/// All certificates have this key.
static KEY: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::from_pem(EC_KEY).unwrap());
static OTHER_KEY: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::generate().unwrap());
/// Through an intermediate authority, and direct. Both end with the root.
static CHAINS: LazyLock<[Vec<Vec<u8>>; 2]> = LazyLock::new(|| {
    let root = authority("root");
    let mut middle = authority("intermediate");
    let excluded_subtrees = vec![GeneralSubtree::DnsName("other.test".into())];
    middle.name_constraints = Some(NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees });
    let mut leaf =
        CertificateParams::new(["*.example.test", "localhost", "127.0.0.1", "::1"].map(String::from)).unwrap();
    leaf.subject_alt_names.push(SanType::URI("spiffe://example.test/broker".try_into().unwrap()));
    leaf.distinguished_name.push(DnType::CommonName, HOST);
    leaf.distinguished_name.push(DnType::OrganizationName, "Ä, B");
    leaf.is_ca = IsCa::ExplicitNoCa;
    leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    leaf.extended_key_usages = vec![ServerAuth, ClientAuth];
    let issue = |subject: &CertificateParams, issuer: &CertificateParams| {
        subject.signed_by(&*KEY, &Issuer::from_params(issuer, &*KEY)).unwrap().der().to_vec()
    };
    let anchor = issue(&root, &root);
    [vec![issue(&leaf, &middle), issue(&middle, &root), anchor.clone()], vec![issue(&leaf, &root), anchor]]
});
static LISTENER: LazyLock<Arc<SecuredListener>> = LazyLock::new(|| with_stores(&CHAINS[1]).unwrap());

fn authority(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

fn with_stores(chain: &[Vec<u8>]) -> Option<Arc<SecuredListener>> {
    let pem = |it: &Vec<u8>| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64.encode(it));
    let settings = [
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.key", EC_KEY),
        ("ssl.keystore.certificate.chain", &chain.iter().map(pem).collect::<String>()),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.certificates", &pem(chain.last()?)),
        ("ssl.client.auth", "required"),
        ("ssl.principal.mapping.rules", "RULE:^.*CN=([^,]+).*$/$1/L,DEFAULT"),
    ];
    listener(true, &settings).ok()
}

/// Edits the signed part of a certificate, signs it, and edits the rest.
fn reissue(certificate: &[u8], key: &KeyPair, edits: &mut Edits<'_>) -> Vec<u8> {
    let parts = elements(&contents(certificate)).unwrap();
    let signed = edits.der(&parts[0]);
    let signature = der(BIT_STRING, &[vec![0], key.sign(&signed).unwrap()].concat());
    let certificate = der(SEQUENCE, &[signed, edits.der(&parts[1]), edits.der(&signature)].concat());
    edits.bytes(certificate)
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Option<()> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).ok()?;
        // The text of an error quotes parts of the certificate.
        to.process_new_packets().map_err(|error| error.to_string()).ok()?;
    }
    Some(())
}

/// Returns the client's user name.
fn log_in(options: u8, input: &[u8]) -> Option<String> {
    let [mut other, mut edits @ ..] = Edits::parse(input);
    let key = if options & FORGED == 0 { &KEY } else { &OTHER_KEY };
    let valid = &CHAINS[usize::from(options & DIRECT != 0)];
    let chain = Vec::from_iter(valid.iter().zip(&mut edits).map(|(it, edits)| reissue(it, key, edits)));
    let order = other.bytes([0, 1, 2]).into_iter().take(16);
    let chain = Vec::from_iter(order.filter_map(|index| chain.get(usize::from(index)).cloned()));
    let host = String::from_utf8(other.bytes(HOST)).ok()?;

    let listener = if options & IN_STORES == 0 { Arc::clone(&LISTENER) } else { with_stores(&chain)? };
    let tls = listener.tls().unwrap();
    // This also takes the names that rustls does not.
    tls.certificate.is_for_host(&host);
    let mut server = ServerConfig::clone(&tls.config);
    let mut client = ClientConfig::clone(&listener.client().ok()?.tls.unwrap());
    client.resumption = Resumption::disabled();
    let key = any_ecdsa_type(&KEY.serialized_der().try_into().unwrap()).unwrap();
    let identity =
        Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.into_iter().map(Into::into).collect(), key)));
    if options & OF_SERVER == 0 {
        client.client_auth_cert_resolver = identity;
    } else {
        server.cert_resolver = identity;
    }
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), host.try_into().ok()?).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    while client.wants_write() {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    let user = tls.user(Some(server.peer_certificates()?));
    assert_ne!(options & (FORGED | IN_STORES), FORGED, "a chain that the root has not signed was accepted");
    user.ok()?
}

libfuzzer_sys::fuzz_target!(
    init: for options in 0..FORGED {
        assert_eq!(log_in(options, &[]).as_deref(), Some(HOST), "options {options}");
    },
    |data: &[u8]| {
        if let [options, input @ ..] = data {
            log_in(*options, input);
        }
    }
);
