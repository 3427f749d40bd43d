//! A JWT that a client presents to its provider (RFC 7523, KIP-1139). The files are read for each request, so they can be rotated.

use std::time::UNIX_EPOCH;

use aws_lc_rs::rand::{self, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::allowed;
use crate::properties::{Properties, SecurityError, read_file};
use crate::store::key_file::private_key;

pub(super) const FILE: &str = "sasl.oauthbearer.assertion.file";
pub(super) const ISSUER: &str = "sasl.oauthbearer.assertion.claim.iss";
const AUDIENCE: &str = "sasl.oauthbearer.assertion.claim.aud";
const SUBJECT: &str = "sasl.oauthbearer.assertion.claim.sub";
const EXPIRY: &str = "sasl.oauthbearer.assertion.claim.exp.seconds";
const NOT_BEFORE: &str = "sasl.oauthbearer.assertion.claim.nbf.seconds";
const HAS_ID: &str = "sasl.oauthbearer.assertion.claim.jti.include";
const ALGORITHM: &str = "sasl.oauthbearer.assertion.algorithm";
const KEY: &str = "sasl.oauthbearer.assertion.private.key.file";
const PASSPHRASE: &str = "sasl.oauthbearer.assertion.private.key.passphrase";
const TEMPLATE: &str = "sasl.oauthbearer.assertion.template.file";
pub(super) const KEYS: [&str; 11] =
    [FILE, ISSUER, AUDIENCE, SUBJECT, EXPIRY, NOT_BEFORE, HAS_ID, ALGORITHM, KEY, PASSPHRASE, TEMPLATE];

/// Reads the assertion, or signs a new one.
pub(super) fn create(properties: &Properties) -> Result<String, SecurityError> {
    if let Some(text) = read(properties, FILE)? {
        // Another file, such as the key, must not reach the provider.
        let is_jwt = text.split('.').count() == 3 && !text.contains(char::is_whitespace);
        return if is_jwt { Ok(text) } else { Err(properties.error(FILE, "the file does not contain a JWT")) };
    }
    let algorithm = properties.get(ALGORITHM).unwrap_or("RS256").to_ascii_uppercase();
    let signed = parts(properties, &algorithm)?.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign(properties, &algorithm, signed.as_bytes())?)))
}

/// The error omits the path, in whose place a key may have been pasted.
fn read(properties: &Properties, key: &str) -> Result<Option<String>, SecurityError> {
    allowed::check_file(properties, key)?;
    let bytes = properties.get(key).map(read_file).transpose();
    let bytes = bytes.map_err(|error| properties.error(key, format!("cannot read the file: {error}")))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()))
}

/// The header and the claims. As in Kafka, the template overrides the settings, and the computed values override both.
fn parts(properties: &Properties, algorithm: &str) -> Result<[Value; 2], SecurityError> {
    let template =
        read(properties, TEMPLATE)?.map_or(json!({}), |text| serde_json::from_str(&text).unwrap_or_default());
    let part = |name: &str| match &template[name] {
        part if template.is_object() && (part.is_object() || part.is_null()) => Ok(part.clone()),
        _ => Err(properties.error(TEMPLATE, r#"expected JSON of the form {"header": {…}, "payload": {…}}"#)),
    };
    let mut header = part("header")?;
    header["alg"] = algorithm.into();
    header["typ"] = "JWT".into();
    let mut claims = part("payload")?;
    for (claim, key) in [("iss", ISSUER), ("sub", SUBJECT), ("aud", AUDIENCE)] {
        if let Some(value) = properties.get(key).filter(|_| claims.get(claim).is_none()) {
            claims[claim] = value.into();
        }
    }
    let seconds = |key, default: u64, max| match properties.number(key, default)? {
        seconds if seconds <= max => Ok(seconds),
        _ => Err(properties.error(key, format!("the maximum is {max}"))),
    };
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    claims["iat"] = now.into();
    claims["exp"] = (now + seconds(EXPIRY, 300, 86_400)?).into();
    claims["nbf"] = now.saturating_sub(seconds(NOT_BEFORE, 60, 3600)?).into();
    if properties.is_true(HAS_ID) {
        claims["jti"] = random_uuid().into();
    }
    Ok([header, claims])
}

fn random_uuid() -> String {
    let mut bytes = [0; 16];
    rand::fill(&mut bytes).expect("the system has a source of randomness");
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

fn sign(properties: &Properties, algorithm: &str, message: &[u8]) -> Result<Vec<u8>, SecurityError> {
    let text =
        read(properties, KEY)?.ok_or_else(|| properties.error(KEY, format!("it is needed unless {FILE} is set")))?;
    let unreadable =
        || properties.error(KEY, format!("it has no private key in PEM, or {PASSPHRASE} is wrong or missing"));
    let key = private_key(&text, properties.get(PASSPHRASE)).ok_or_else(unreadable)?;
    let der = key.secret_der();
    let unfit = |kind| properties.error(KEY, format!("{algorithm} needs {kind}; check {ALGORITHM}"));
    let signature = match algorithm {
        "RS256" => {
            let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
            let key = key.map_err(|_| unfit("an RSA key of 2048 to 8192 bits"))?;
            let mut signature = vec![0; key.public_modulus_len()];
            key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature).map(|()| signature)
        }
        "ES256" => {
            let key = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, der);
            key.map_err(|_| unfit("a P-256 key"))?.sign(&SystemRandom::new(), message).map(|it| it.as_ref().to_vec())
        }
        _ => return Err(properties.error(ALGORITHM, "it must be RS256 or ES256")),
    };
    signature.map_err(|_| properties.error(KEY, "the key cannot sign"))
}
