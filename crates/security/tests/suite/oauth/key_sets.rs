//! A listener and the keys of its provider.

use aws_lc_rs::{digest, hmac};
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

#[test]
fn only_the_first_key_that_fits_the_header_is_tried() {
    let own = &jwks("rsa")["keys"][0];
    let thumbprint = BASE64.encode(digest::digest(&digest::SHA256, &[0; 3]));
    for (mut other, header, is_accepted) in [
        (json!({}), json!({"kid": null}), false),
        (json!({"kid": "rsa"}), json!({}), false),
        (json!({"kid": "rsa", "alg": "RS512"}), json!({}), true),
        (json!({"x5t": "a"}), json!({"kid": null, "x5t": "b"}), true),
        (json!({"x5c": ["AAAA"]}), json!({"kid": null, "x5t#S256": "b"}), true),
        (json!({"x5c": ["AAAA"]}), json!({"kid": null, "x5t#S256": thumbprint}), false),
    ] {
        other["kty"] = "RSA".into();
        other["n"] = own["n"].clone();
        other["e"] = "AQAD".into();
        let (server, _) = start(&Provider::start(json!({"keys": [jwks("")["keys"][3], other, own]})).url, "");
        assert_eq!(attempt(&server, message(&header)).is_ok(), is_accepted, "{header}");
    }
}

#[test]
fn a_name_may_occur_only_once_in_an_object() {
    let secret = [7; 32];
    let (server, _) = start(&Provider::start(json!({"keys": [{"kty": "oct", "k": BASE64.encode(secret)}]})).url, "");
    for (more, is_accepted) in
        [(r#""a": {"sub": "\u0022\\"}"#, true), (r#""s\u0075b": "b""#, false), (r#""a": {"b": 1, "b": 1}"#, false)]
    {
        let claims = format!(r#"{{"sub": "a", "iss": "idp", "aud": "first", "iat": 0, "exp": 1e11, {more}}}"#);
        let signed = [r#"{"alg": "HS256"}"#, &claims].map(|part| BASE64.encode(part)).join(".");
        let signature = BASE64.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), signed.as_bytes()));
        let outcome = attempt(&server, format!("n,,\x01auth=Bearer {signed}.{signature}\x01\x01"));
        assert_eq!(outcome.is_ok(), is_accepted, "{more}");
    }
}
