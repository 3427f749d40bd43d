//! Selects the algorithm of aws-lc-rs for a certificate's signature. webpki's own list has one salt length for
//! RSA-PSS, no keys of that type, and no SHA-224.

use std::collections::HashMap;
use std::sync::LazyLock;

use aws_lc_rs::digest::{self, SHA224, SHA256, SHA384, SHA512};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    EcdsaCurve, EcdsaSignatureFormat, EcdsaVerificationAlgorithm, EdDSAParameters, RsaParameters, RsaPssSaltLength,
    RsaSignaturePadding, VerificationAlgorithm,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;

use super::Certificate;
use crate::asn1::{EXPLICIT_0, SEQUENCE};

/// The encoded object identifiers of RSASSA-PSS and of its mask function (RFC 4055).
pub(crate) const PSS: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a";
const MGF1: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x08";
/// Encoded object identifiers without the last arc, which names the hash.
const SHA2: &[u8] = b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02";
const PKCS1: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01";
const ECDSA: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03";
/// Each hash with its last arc after [`SHA2`], [`PKCS1`] and [`ECDSA`].
static HASHES: [(Hash, u8, u8, u8); 4] =
    [(&SHA224, 4, 14, 1), (&SHA256, 1, 11, 2), (&SHA384, 2, 12, 3), (&SHA512, 3, 13, 4)];
/// An algorithm without parameters has a NULL or nothing in their place.
const NO_PARAMETERS: [&[u8]; 2] = [b"\x05\0", b""];
const CURVES: [(AlgorithmIdentifier, EcdsaCurve); 3] = [
    (alg_id::ECDSA_P256, EcdsaCurve::P256),
    (alg_id::ECDSA_P384, EcdsaCurve::P384),
    (alg_id::ECDSA_P521, EcdsaCurve::P521),
];
const MIN_RSA_BITS: u16 = 2048;
const MAX_RSA_BITS: u16 = 8192;
/// The salt length that DER omits.
const DEFAULT_SALT_BYTES: u16 = 20;

type Hash = &'static digest::Algorithm;

#[derive(Clone, Copy)]
enum Scheme {
    Ed25519,
    Ecdsa(Hash),
    Pkcs1(Hash),
    /// With the length of the salt in bytes.
    Pss(Hash, u16),
}

static SCHEMES: LazyLock<HashMap<Vec<u8>, Scheme>> = LazyLock::new(|| {
    let mut schemes = HashMap::from([(alg_id::ED25519.to_vec(), Scheme::Ed25519)]);
    for (hash, _, pkcs1, ecdsa) in HASHES {
        for parameters in NO_PARAMETERS {
            schemes.insert([PKCS1, &[pkcs1], parameters].concat(), Scheme::Pkcs1(hash));
            schemes.insert([ECDSA, &[ecdsa], parameters].concat(), Scheme::Ecdsa(hash));
        }
    }
    schemes
});

/// webpki takes only static identifiers, so this has one for every salt length: about 1 MiB from the first use.
static PSS_SCHEMES: LazyLock<HashMap<Vec<u8>, Scheme>> = LazyLock::new(|| {
    // All of these values are shorter than 128 bytes.
    let wrap = |tag: u8, contents: &[u8]| [&[tag, contents.len() as u8], contents].concat();
    let mut schemes = HashMap::new();
    for (hash, arc, ..) in HASHES {
        for parameters in NO_PARAMETERS {
            let id = wrap(SEQUENCE, &[SHA2, &[arc], parameters].concat());
            let mask = wrap(SEQUENCE, &[MGF1, &id].concat());
            let functions = [wrap(EXPLICIT_0, &id), wrap(EXPLICIT_0 + 1, &mask)].concat();
            let encode = |salt: &[u8]| [PSS, &wrap(SEQUENCE, &[&functions, salt].concat())].concat();
            schemes.insert(encode(&[]), Scheme::Pss(hash, DEFAULT_SALT_BYTES));
            for salt in 0..MAX_RSA_BITS / 8 {
                schemes.insert(encode(&wrap(EXPLICIT_0 + 2, &yasna::encode_der(&salt))), Scheme::Pss(hash, salt));
            }
        }
    }
    schemes
});

fn scheme(id: &[u8]) -> Option<(AlgorithmIdentifier, Scheme)> {
    let schemes = if id.starts_with(PSS) { &PSS_SCHEMES } else { &SCHEMES };
    schemes.get_key_value(id).map(|(id, scheme)| (AlgorithmIdentifier::from_slice(id), *scheme))
}

impl Certificate {
    pub(crate) fn has_supported_signature(&self) -> bool {
        scheme(&self.signature_algorithm).is_some()
    }

    pub(crate) fn has_supported_key(&self) -> bool {
        let id = &self.key_algorithm[..];
        if *id == *alg_id::RSA_ENCRYPTION || id.starts_with(PSS) {
            let bits =
                RSAPublicKey::from_der(&self.public_key).map(|(_, key)| BigUint::from_bytes_be(key.modulus).bits());
            return bits.is_ok_and(|bits| (u64::from(MIN_RSA_BITS)..=u64::from(MAX_RSA_BITS)).contains(&bits));
        }
        *id == *alg_id::ED25519 || CURVES.iter().any(|(curve, _)| **curve == *id)
    }
}

/// A signature algorithm for one type of key.
#[derive(Debug)]
pub(crate) struct Algorithm {
    key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    verifier: Verifier,
}

#[derive(Debug)]
enum Verifier {
    Static(&'static dyn VerificationAlgorithm),
    Pss(RsaParameters),
}

impl Algorithm {
    /// The algorithm for the contents of these two AlgorithmIdentifiers, if they are supported and fit together.
    pub(crate) fn find(key_id: &[u8], signature_id: &[u8]) -> Option<Self> {
        let rsa = |padding, hash| RsaParameters::get(padding, hash, KeySize::Rsa2048);
        let (signature, signature_scheme) = scheme(signature_id)?;
        let (key, verifier) = match signature_scheme {
            Scheme::Ed25519 => (alg_id::ED25519, Verifier::Static(&EdDSAParameters)),
            Scheme::Ecdsa(hash) => {
                let (key, curve) = CURVES.into_iter().find(|(id, _)| **id == *key_id)?;
                (key, Verifier::Static(EcdsaVerificationAlgorithm::get(curve, hash, EcdsaSignatureFormat::ASN1)?))
            }
            Scheme::Pkcs1(hash) => (alg_id::RSA_ENCRYPTION, Verifier::Static(rsa(RsaSignaturePadding::PKCS1, hash)?)),
            Scheme::Pss(hash, salt) => {
                let key = match scheme(key_id) {
                    // A key's parameters fix the hash and the shortest salt.
                    Some((key, Scheme::Pss(only, shortest))) if only == hash && salt >= shortest => key,
                    _ if key_id == PSS => AlgorithmIdentifier::from_slice(PSS),
                    _ => alg_id::RSA_ENCRYPTION,
                };
                let parameters = rsa(RsaSignaturePadding::PSS, hash)?;
                (key, Verifier::Pss(parameters.copy_with_pss_salt_length(RsaPssSaltLength::Custom(salt))))
            }
        };
        (*key == *key_id).then_some(Self { key, signature, verifier })
    }
}

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let verifier = match &self.verifier {
            Verifier::Static(verifier) => *verifier,
            Verifier::Pss(verifier) => verifier,
        };
        verifier.verify_sig(key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}
