//! The public keys of a JWKS (RFC 7517), and the signatures that they verify (RFC 7518).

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
    /// The name of the curve, and the point.
    Curve(String, Vec<u8>),
}

/// The signature keys of a JWKS. Keys of other kinds are skipped.
pub(super) fn parse(jwks: &[u8]) -> Option<Vec<Key>> {
    Some(serde_json::from_slice::<Value>(jwks).ok()?["keys"].as_array()?.iter().filter_map(Key::parse).collect())
}

impl Key {
    fn parse(jwk: &Value) -> Option<Self> {
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
        // Java's `BigInteger` adds a zero in front.
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => Material::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? }),
            ("EC", Some(curve)) => Material::Curve(curve.into(), [vec![4], bytes("x")?, bytes("y")?].concat()),
            ("OKP", Some(curve)) => Material::Curve(curve.into(), bytes("x")?),
            _ => return None,
        };
        let signs = jwk["use"].is_null() || jwk["use"] == "sig";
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
            Material::Curve(curve, point) => {
                let parameters: &dyn VerificationAlgorithm = match (algorithm, &**curve) {
                    ("ES256", "P-256") => &signature::ECDSA_P256_SHA256_FIXED,
                    ("ES384", "P-384") => &signature::ECDSA_P384_SHA384_FIXED,
                    ("EdDSA", "Ed25519") => &signature::ED25519,
                    _ => return false,
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signature).is_ok()
            }
        }
    }
}
