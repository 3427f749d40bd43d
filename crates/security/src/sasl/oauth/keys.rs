//! The keys of a JWKS (RFC 7517), and the signatures that they verify (RFC 7518).

use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;

pub(super) struct Key {
    /// `kid`, or null.
    id: Value,
    /// The fields that a header must agree with if it has them: the algorithm and the certificate's thumbprints.
    hints: [(&'static str, Option<String>); 3],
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
        let text = |name: &str| jwk[name].as_str().map(str::to_owned);
        let certificate = jwk["x5c"][0].as_str().and_then(|text| STANDARD.decode(text).ok());
        let thumbprint = |hash| Some(URL_SAFE_NO_PAD.encode(digest::digest(hash, certificate.as_ref()?)));
        let hints = [
            ("alg", text("alg")),
            ("x5t", text("x5t").or_else(|| thumbprint(&digest::SHA1_FOR_LEGACY_USE_ONLY))),
            ("x5t#S256", text("x5t#S256").or_else(|| thumbprint(&digest::SHA256))),
        ];
        signs.then(|| Self { id: jwk["kid"].clone(), hints, material })
    }

    /// Whether the signature is valid. `None` if the token's `header` asks for another key or another kind of key.
    pub(super) fn verify(&self, header: &Value, message: &[u8], signature: &[u8]) -> Option<bool> {
        let algorithm = header["alg"].as_str()?;
        let mut hints = self.hints.iter().filter_map(|(name, own)| own.as_deref().zip(header[name].as_str()));
        if hints.any(|(own, wanted)| own != wanted) || header["kid"].as_str().is_some_and(|id| self.id != id) {
            return None;
        }
        match &self.material {
            Material::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                Some(key.verify(parameters, message, signature).is_ok())
            }
            Material::Curve(name, key) => (algorithm == *name).then(|| key.verify(message, signature).is_ok()),
            Material::Secret(secret) => {
                let hash = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return None,
                };
                // A key must be as long as the hash (RFC 7518, section 3.2).
                let is_long = secret.len() >= signature.len();
                Some(is_long && hmac::verify(&hmac::Key::new(hash, secret), message, signature).is_ok())
            }
        }
    }
}
