//! A listener and the keys of its provider.

use aws_lc_rs::hmac;
use milena_security::ListenerSpec;

use super::*;

#[test]
fn the_start_retries_and_reports_a_set_without_usable_keys() {
    for keys in [json!([]), json!([jwks("")["keys"][1], {"kty": "RSA", "n": "AQAB", "e": "AQAB"}])] {
        let provider = Provider::start(json!({"keys": keys}));
        provider.failures.lock().unwrap().extend([503, 404]);
        let (server, _) = start(&provider.url, "");
        assert!(server.take_warning().unwrap().contains("no usable signing key"));
        assert_eq!(server.take_warning(), None);
    }
}

#[test]
fn a_running_node_does_not_wait_for_the_provider() {
    let provider = Provider::start(jwks("rsa"));
    let held = provider.response.lock().unwrap();
    let node = NodeSecurity::default();
    let spec =
        ListenerSpec { name: "L".into(), protocol: Protocol { tls: false, sasl: true }, accepts: true, target: None };
    node.insert(spec, &properties(&settings(&provider.url, "~jwks.endpoint.refresh.ms=0"))).unwrap();
    assert_eq!(node.refresh_keys(), []);
    assert!(node.wait_for_keys(Duration::ZERO).is_err());
    let log_in = || attempt(node.listener("L").unwrap().unwrap().sasl().unwrap(), message(&json!({})));
    assert_eq!(log_in(), Err(SaslError::NoKeys));
    drop(held);
    node.wait_for_keys(Duration::MAX).unwrap();
    assert_eq!(log_in().unwrap().0, "alice");
}

fn accepts(jwk: &Value, algorithm: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> bool {
    let (server, _) = start(&Provider::start(json!({"keys": [jwk]})).url, "");
    let token = token(&json!({"alg": algorithm, "kid": null}));
    let (signed, _) = token.rsplit_once('.').unwrap();
    attempt(&server, format!("n,,\x01auth=Bearer {signed}.{}\x01\x01", BASE64.encode(sign(signed.as_bytes())))).is_ok()
}

#[test]
fn es512_is_accepted_with_coordinates_of_any_length() {
    let mut keys =
        std::iter::repeat_with(|| EcdsaKeyPair::generate(&signature::ECDSA_P521_SHA512_FIXED_SIGNING).unwrap());
    let key = keys.find(|key| key.public_key().as_ref()[1] == 0).unwrap();
    let point = key.public_key().as_ref();
    let mut jwk =
        json!({"kty": "EC", "crv": "P-521", "x": BASE64.encode(&point[2..67]), "y": BASE64.encode(&point[67..])});
    let sign = |message: &[u8]| key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec();
    assert!(accepts(&jwk, "ES512", sign));
    assert!(!accepts(&jwk, "ES384", sign));
    jwk["key_ops"] = json!(["deriveKey"]);
    assert!(!accepts(&jwk, "ES512", sign));
}

#[test]
fn hmac_needs_a_secret_key_as_long_as_the_hash() {
    for secret in [&[7; 32][..], &[7; 31], &[]] {
        let sign = |message: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message).as_ref().to_vec();
        assert_eq!(accepts(&json!({"kty": "oct", "k": BASE64.encode(secret)}), "HS256", sign), secret.len() == 32);
    }
}
