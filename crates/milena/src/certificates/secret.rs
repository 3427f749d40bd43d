//! The join secret, which is the P-384 key of the cluster's certificate authority. A new node issues its own certificate
//! with it, so mutual TLS proves that both sides have the secret, and it never crosses the network.

use anyhow::Result;
use aws_lc_rs::agreement::{ECDH_P384, PrivateKey};
use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, Pkcs8V1Der};
use aws_lc_rs::hmac;
use rcgen::{BasicConstraints, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose};

use super::{NODE_DAYS, parameters};

const PASSWORD_BYTES: usize = 16;
const AUTHORITY_DAYS: u32 = 3650;

pub struct JoinSecret(PrivateKey);

/// The keys and certificates of a node, as PEM.
pub struct Certificates {
    pub authority: String,
    pub authority_key: String,
    pub node: String,
    pub node_key: String,
}

impl JoinSecret {
    pub fn generate() -> Result<Self> {
        Ok(Self(PrivateKey::generate(&ECDH_P384)?))
    }

    /// Takes the key as PEM, or its scalar in hex.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if let Ok(key) = KeyPair::from_pem(text) {
            return PrivateKey::from_private_key_der(&ECDH_P384, key.serialized_der()).ok().map(Self);
        }
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..text.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        PrivateKey::from_private_key(&ECDH_P384, &bytes).ok().map(Self)
    }

    /// The first password of `admin`. Every node derives the same one, and it does not reveal the secret.
    pub fn admin_password(&self) -> String {
        let scalar: EcPrivateKeyBin<'_> = self.0.as_be_bytes().expect("a P-384 key has a scalar");
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, scalar.as_ref()), b"milena admin password");
        tag.as_ref()[..PASSWORD_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub fn key_pair(&self) -> Result<KeyPair> {
        let key: Pkcs8V1Der<'_> = self.0.as_der()?;
        Ok(KeyPair::try_from(key.as_ref())?)
    }

    /// The authority has the same name and key on every node, so its certificates are interchangeable in a trust store.
    pub fn authority(&self) -> Result<CertifiedIssuer<'static, KeyPair>> {
        let mut authority = parameters(common_name("cluster-ca"), Vec::new(), AUTHORITY_DAYS)?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(CertifiedIssuer::self_signed(authority, self.key_pair()?)?)
    }

    /// Issues a certificate for `hosts`.
    pub fn issue(&self, hosts: Vec<String>) -> Result<Certificates> {
        let authority = self.authority()?;
        let node_key = KeyPair::generate()?;
        Ok(Certificates {
            authority: authority.pem(),
            authority_key: authority.key().serialize_pem(),
            node: parameters(common_name("node"), hosts, NODE_DAYS)?.signed_by(&node_key, &authority)?.pem(),
            node_key: node_key.serialize_pem(),
        })
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}
