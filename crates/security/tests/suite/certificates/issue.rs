//! Issues certificates, including those that rcgen and OpenSSL refuse to write.

use std::collections::HashMap;
use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA224, SHA256, SHA384, SHA512};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    EcdsaCurve, EcdsaKeyPair, EcdsaSignatureFormat, EcdsaSigningAlgorithm, RsaKeyPair, RsaPssSaltLength,
    RsaSignatureEncoding, RsaSignaturePadding,
};
use rcgen::{KeyPair, PublicKeyData, SigningKey};

pub(super) const COMMON_NAME: &str = "2.5.4.3";
pub(super) const UTF8: u8 = 0x0c;
pub(super) const PRINTABLE: u8 = 0x13;
pub(super) const TRUE: &[u8] = b"\x01\x01\xff";
pub(super) const NULL: &[u8] = b"\x05\0";
const PSS: &str = "1.2.840.113549.1.1.10";

pub(super) fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let mut encoded = yasna::construct_der(|writer| writer.write_bytes(contents));
    encoded[0] = tag;
    encoded
}

pub(super) fn sequence(members: &[&[u8]]) -> Vec<u8> {
    der(0x30, &members.concat())
}

pub(super) fn oid(dotted: &str) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_oid(&dotted.parse().unwrap()))
}

pub(super) fn bits(bytes: &[u8]) -> Vec<u8> {
    der(3, &[&[0], bytes].concat())
}

/// A part of a distinguished name, with one attribute.
pub(super) fn rdn(id: &str, tag: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    der(0x31, &sequence(&[&oid(id), &der(tag, value.as_ref())]))
}

/// Each value stands for one key pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    P256(u8),
    P384,
    P521,
    Ed25519,
    Rsa,
    /// [`Key::Rsa`] under the type RSASSA-PSS, which may fix a hash and a shortest salt.
    Pss(Option<(u16, u16)>),
}

impl Key {
    pub(super) fn pair(self) -> &'static KeyPair {
        static PAIRS: LazyLock<HashMap<Key, KeyPair>> = LazyLock::new(|| {
            let others = [
                (Key::P384, &rcgen::PKCS_ECDSA_P384_SHA384),
                (Key::P521, &rcgen::PKCS_ECDSA_P521_SHA512),
                (Key::Ed25519, &rcgen::PKCS_ED25519),
                (Key::Rsa, &rcgen::PKCS_RSA_SHA256),
            ];
            let all = (0..4).map(|index| (Key::P256(index), &rcgen::PKCS_ECDSA_P256_SHA256)).chain(others);
            all.map(|(key, algorithm)| (key, KeyPair::generate_for(algorithm).unwrap())).collect()
        });
        &PAIRS[&if matches!(self, Self::Pss(_)) { Self::Rsa } else { self }]
    }

    fn info(self) -> Vec<u8> {
        let Self::Pss(limits) = self else { return self.pair().subject_public_key_info() };
        let algorithm = limits.map_or(sequence(&[&oid(PSS)]), |(hash, salt)| pss(hash, salt));
        sequence(&[&algorithm, &bits(self.pair().der_bytes())])
    }
}

/// The hash's place in the object identifiers of SHA-2 and of PKCS#1.
fn position(hash: u16) -> usize {
    [256, 384, 512, 224].iter().position(|it| *it == hash).unwrap()
}

fn pss(hash: u16, salt: u16) -> Vec<u8> {
    let hash = sequence(&[&oid(&format!("2.16.840.1.101.3.4.2.{}", 1 + position(hash))), NULL]);
    let mask = sequence(&[&oid("1.2.840.113549.1.1.8"), &hash]);
    let salt = if salt == 20 { Vec::new() } else { der(0xa2, &yasna::encode_der(&salt)) };
    sequence(&[&oid(PSS), &sequence(&[&der(0xa0, &hash), &der(0xa1, &mask), &salt])])
}

/// A certificate before it is signed.
#[derive(Clone)]
pub(super) struct Template {
    pub(super) version: u8,
    /// The encoded parts of the name.
    pub(super) subject: Vec<u8>,
    pub(super) key: Key,
    pub(super) years: [u16; 2],
    pub(super) extensions: Vec<u8>,
    /// The bits of the SHA-2 function with which the issuer signs.
    pub(super) hash: u16,
    /// For RSA-PSS, the declared length of the salt and the actual one.
    pub(super) salt: Option<[u16; 2]>,
}

impl Template {
    pub(super) fn new(common_name: &str, key: Key) -> Self {
        let subject = rdn(COMMON_NAME, UTF8, common_name);
        Self { version: 3, subject, key, years: [2020, 9999], extensions: Vec::new(), hash: 256, salt: None }
    }

    pub(super) fn with(mut self, id: &str, is_critical: bool, value: &[u8]) -> Self {
        self.extensions.extend(sequence(&[&oid(id), if is_critical { TRUE } else { &[] }, &der(4, value)]));
        self
    }

    pub(super) fn issued_by(&self, issuer: &Self) -> Vec<u8> {
        let algorithm = match (issuer.key, self.salt) {
            (_, Some([declared, _])) => pss(self.hash, declared),
            (Key::Rsa | Key::Pss(_), _) => {
                sequence(&[&oid(&format!("1.2.840.113549.1.1.{}", 11 + position(self.hash))), NULL])
            }
            (Key::Ed25519, _) => sequence(&[&oid("1.3.101.112")]),
            _ => sequence(&[&oid(&format!("1.2.840.10045.4.3.{}", self.hash / 128))]),
        };
        let version = (self.version > 1).then(|| der(0xa0, &der(2, &[self.version - 1])));
        let extensions = (!self.extensions.is_empty()).then(|| der(0xa3, &sequence(&[&self.extensions])));
        let signed = sequence(&[
            &version.unwrap_or_default(),
            &der(2, &[1]),
            &algorithm,
            &sequence(&[&issuer.subject]),
            &sequence(&[&self.years.map(|year| der(0x18, format!("{year}1231235959Z").as_bytes())).concat()]),
            &sequence(&[&self.subject]),
            &self.key.info(),
            &extensions.unwrap_or_default(),
        ]);
        sequence(&[&signed, &algorithm, &bits(&self.sign(issuer.key, &signed))])
    }

    fn sign(&self, key: Key, message: &[u8]) -> Vec<u8> {
        let hash = [&SHA256, &SHA384, &SHA512, &SHA224][position(self.hash)];
        let pkcs8 = key.pair().serialized_der();
        let curve = match key {
            Key::P256(_) => EcdsaCurve::P256,
            Key::P384 => EcdsaCurve::P384,
            Key::P521 => EcdsaCurve::P521,
            Key::Ed25519 => return key.pair().sign(message).unwrap(),
            Key::Rsa | Key::Pss(_) => {
                let padding = self.salt.map_or(RsaSignaturePadding::PKCS1, |_| RsaSignaturePadding::PSS);
                let salt = RsaPssSaltLength::Custom(self.salt.unwrap_or_default()[1]);
                let encoding = RsaSignatureEncoding::get(padding, hash).unwrap().copy_with_pss_salt_length(salt);
                let pair = RsaKeyPair::from_pkcs8(pkcs8).unwrap();
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(&encoding, &SystemRandom::new(), message, &mut signature).unwrap();
                return signature;
            }
        };
        let algorithm = EcdsaSigningAlgorithm::get(curve, hash, EcdsaSignatureFormat::ASN1).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8).unwrap();
        pair.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
    }
}
