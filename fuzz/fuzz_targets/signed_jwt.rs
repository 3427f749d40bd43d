//! An OAUTHBEARER login with an edited JWT header, claims, SASL message and key set.
#![no_main]

use std::sync::{Arc, LazyLock};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use milena_fuzz::{EC_KEY, Edits, listener};
use milena_security::sasl::{SaslServer, Step};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};

/// The input's first byte selects the algorithm, and with this bit a signature of another message.
const FORGED: u8 = 0x80;
const ALGORITHMS: [(&str, &str); 4] = [("ES256", "ec"), ("EdDSA", "ed"), ("RS256", "rsa"), ("PS512", "rsa")];
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

static EC: LazyLock<EcdsaKeyPair> = LazyLock::new(|| {
    let key = PrivateKeyDer::from_pem_slice(EC_KEY.as_bytes()).unwrap();
    EcdsaKeyPair::from_pkcs8(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, key.secret_der()).unwrap()
});
static ED: LazyLock<Ed25519KeyPair> = LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static RSA: LazyLock<RsaKeyPair> = LazyLock::new(|| {
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("../../crates/security/tests/data/rsa-pkcs1.key")).unwrap();
    RsaKeyPair::from_der(key.secret_der()).unwrap()
});
static KEYS: LazyLock<Value> = LazyLock::new(|| {
    let rsa: Value = include_str!("../../crates/security/tests/data/jwks.json").parse().unwrap();
    let (x, y) = EC.public_key().as_ref()[1..].split_at(32);
    json!({"keys": [
        {"kid": "ec", "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y), "alg": "ES256"},
        {"kid": "ed", "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(ED.public_key()), "use": "sig"},
        rsa["keys"][0],
    ]})
});
static KEY_FILE: LazyLock<Vec<u8>> = LazyLock::new(|| KEYS.to_string().into_bytes());
static SERVER: LazyLock<Arc<SaslServer>> = LazyLock::new(|| server(&KEY_FILE).unwrap());

fn server(keys: &[u8]) -> Option<Arc<SaslServer>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys).unwrap();
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let settings = [
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("listener.name.l.oauthbearer.sasl.jaas.config", &format!("{PACKAGE}.OAuthBearerLoginModule required;")),
        ("listener.name.l.oauthbearer.sasl.server.callback.handler.class", &handler),
        ("sasl.oauthbearer.jwks.endpoint.url", &format!("file:{}", file.path().display())),
        ("sasl.oauthbearer.expected.issuer", "idp"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ];
    listener(false, &settings).ok()?.sasl().cloned()
}

/// Encodes JSON, and edits each name, string and value in it.
fn encode(value: &Value, edits: &mut Edits<'_>) -> Vec<u8> {
    let enclose = |open: u8, members: Vec<Vec<u8>>, close: u8| [vec![open], members.join(&b','), vec![close]].concat();
    let encoded = match value {
        Value::String(text) => enclose(b'"', vec![edits.bytes(text.as_str())], b'"'),
        Value::Array(values) => enclose(b'[', values.iter().map(|it| encode(it, edits)).collect(), b']'),
        Value::Object(members) => {
            let members = members.iter().map(|(name, it)| [encode(&json!(name), edits), encode(it, edits)].join(&b':'));
            enclose(b'{', members.collect(), b'}')
        }
        _ => value.to_string().into_bytes(),
    };
    edits.bytes(encoded)
}

fn sign(algorithm: &str, message: &[u8]) -> String {
    let padding: &dyn signature::RsaEncoding = match algorithm {
        "ES256" => return BASE64.encode(EC.sign(&SystemRandom::new(), message).unwrap()),
        "EdDSA" => return BASE64.encode(ED.sign(message)),
        "RS256" => &signature::RSA_PKCS1_SHA256,
        _ => &signature::RSA_PSS_SHA512,
    };
    let mut signature = vec![0; RSA.public_modulus_len()];
    RSA.sign(padding, &SystemRandom::new(), message, &mut signature).unwrap();
    BASE64.encode(signature)
}

fn log_in(options: u8, input: &[u8]) -> Option<String> {
    let [header, claims, message, keys] = &mut Edits::parse(input);
    let (algorithm, key_id) = ALGORITHMS[usize::from(options) % ALGORITHMS.len()];
    let header = encode(&json!({"alg": algorithm, "kid": key_id, "typ": "JWT"}), header);
    let valid = json!({
        "sub": "alice", "iss": "idp", "aud": ["other", "kafka"], "scope": ["read"], "jti": "1",
        "iat": 1_700_000_000, "nbf": 1_700_000_000, "exp": 7_000_000_000_u64,
    });
    let signed = [header, encode(&valid, claims)].map(|part| message.bytes(BASE64.encode(part))).join(&b'.');
    let signature = message.bytes(sign(algorithm, if options & FORGED == 0 { &signed } else { b"other" }));
    let parts = [b"n,a=alice,", &b"\x01auth=Bearer "[..], &signed, b".", &signature, b"\x01key=value", b"\x01\x01"];

    let keys = encode(&KEYS, keys);
    let has_own_keys = keys != *KEY_FILE;
    let server = if has_own_keys { server(&keys)? } else { Arc::clone(&SERVER) };
    let mut exchange = server.begin("OAUTHBEARER").unwrap();
    let Step::Done { user, .. } = server.step(&mut exchange, &parts.map(|it| message.bytes(it)).concat()).ok()? else {
        assert!(server.step(&mut exchange, &message.bytes([1])).is_err(), "a rejected login went on");
        return None;
    };
    assert!(options & FORGED == 0 || has_own_keys, "a wrong signature was accepted");
    Some(user)
}

libfuzzer_sys::fuzz_target!(
    init: for options in 0..ALGORITHMS.len() as u8 {
        assert_eq!(log_in(options, &[]).as_deref(), Some("alice"));
    },
    |data: &[u8]| {
        if let [options, input @ ..] = data {
            log_in(*options, input);
        }
    }
);
