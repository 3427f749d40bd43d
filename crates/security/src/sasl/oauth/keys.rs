//! The keys of a JWKS (RFC 7517), and the signatures that they verify (RFC 7518).

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

pub(super) struct Key {
    /// `kid`, or null.
    pub(super) id: Value,
    /// The only algorithm that the key is for, or null.
    algorithm: Value,
    material: Material,
}

enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// The curve's algorithm by name, and the point.
    Curve(&'static str, UnparsedPublicKey<Vec<u8>>),
    Secret(Vec<u8>),
}

/// The signature keys of a JWKS. Keys of other kinds are skipped.
pub(super) fn parse(jwks: &[u8]) -> Option<Vec<Key>> {
    Some(serde_json::from_slice::<Value>(jwks).ok()?["keys"].as_array()?.iter().filter_map(Key::parse).collect())
}

impl Key {
    fn parse(jwk: &Value) -> Option<Self> {
        // Kafka takes both alphabets of base64.
        let bytes = |name: &str| {
            URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
        };
        // Java's `BigInteger` adds a zero in front.
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>());
        let padded = |digits: Vec<u8>, size: usize| Some([vec![0; size.checked_sub(digits.len())?], digits].concat());
        let point = |size| Some([vec![4], padded(number("x")?, size)?, padded(number("y")?, size)?].concat());
        let curve = |name, algorithm: &'static dyn VerificationAlgorithm, point| {
            Material::Curve(name, UnparsedPublicKey::new(algorithm, point))
        };
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => {
                Material::Rsa(RsaPublicKeyComponents { n: number("n").filter(|n| n.len() >= 256)?, e: number("e")? })
            }
            ("EC", Some("P-256")) => curve("ES256", &signature::ECDSA_P256_SHA256_FIXED, point(32)?),
            ("EC", Some("P-384")) => curve("ES384", &signature::ECDSA_P384_SHA384_FIXED, point(48)?),
            ("EC", Some("P-521")) => curve("ES512", &signature::ECDSA_P521_SHA512_FIXED, point(66)?),
            ("OKP", Some("Ed25519")) => curve("EdDSA", &signature::ED25519, bytes("x")?),
            ("oct", _) => Material::Secret(bytes("k")?),
            _ => return None,
        };
        let verifies = jwk["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|it| it == "verify"));
        let signs = verifies && (jwk["use"].is_null() || jwk["use"] == "sig");
        signs.then(|| Self { id: jwk["kid"].clone(), algorithm: jwk["alg"].clone(), material })
    }

    /// `algorithm` comes from the token, so it must suit the key.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            _ if !self.algorithm.is_null() && self.algorithm != algorithm => false,
            Material::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, message, signature).is_ok()
            }
            Material::Curve(name, key) => algorithm == *name && key.verify(message, signature).is_ok(),
            Material::Secret(secret) => {
                let hash = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return false,
                };
                // A key must be as long as the hash (RFC 7518, section 3.2).
                secret.len() >= signature.len()
                    && hmac::verify(&hmac::Key::new(hash, secret), message, signature).is_ok()
            }
        }
    }
}
