//! The join secret, which is the P-384 key of the cluster's certificate authority. A new node issues its own certificate
//! with it, so mutual TLS proves that both sides have the secret, and it never crosses the network.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use aws_lc_rs::agreement::{ECDH_P384, PrivateKey};
use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, Pkcs8V1Der};
use aws_lc_rs::hmac;
use milena_cli::failure::usage;
use milena_config::properties::read_text;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose};

const VARIABLE: &str = "MILENA_JOIN_SECRET";
const PASSWORD_BYTES: usize = 16;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The sources of the secret.
#[derive(clap::Args)]
#[group(id = "secret", multiple = false, requires_all = ["secure", "node_id"], conflicts_with = "nodes")]
pub(in crate::commands::start) struct SecretArguments {
    /// The secret that the first node of a --secure cluster has printed. Only a new node needs it [default: $MILENA_JOIN_SECRET]
    #[arg(long, value_name = "SECRET")]
    join_secret: Option<String>,
    /// A file with the join secret, which keeps it out of the process list, or a copy of the cluster's ca.key.
    #[arg(long, value_name = "FILE")]
    join_secret_file: Option<PathBuf>,
}

impl SecretArguments {
    /// Errors quote no argument, because the secret may have been given in place of a path.
    pub(super) fn read(&self) -> Result<Option<JoinSecret>> {
        let (source, text) = match (&self.join_secret, &self.join_secret_file, std::env::var_os(VARIABLE)) {
            (Some(text), _, _) => ("--join-secret", text.clone()),
            (_, Some(path), _) => ("--join-secret-file", read_text(path).context("cannot read --join-secret-file")?),
            (_, _, Some(text)) if !text.is_empty() => (VARIABLE, text.to_string_lossy().into_owned()),
            _ => return Ok(None),
        };
        let invalid =
            || usage!("{source} has no join secret: expected the 96 hex digits that the first node has printed");
        JoinSecret::parse(text.trim()).map(Some).ok_or_else(invalid)
    }
}

pub(super) struct JoinSecret(PrivateKey);

/// The keys and certificates of a node, as PEM.
pub(super) struct Certificates {
    pub(super) authority: String,
    pub(super) authority_key: String,
    pub(super) node: String,
    pub(super) node_key: String,
}

impl JoinSecret {
    pub(super) fn generate() -> Result<Self> {
        Ok(Self(PrivateKey::generate(&ECDH_P384)?))
    }

    fn parse(text: &str) -> Option<Self> {
        if let Ok(key) = KeyPair::from_pem(text) {
            return PrivateKey::from_private_key_der(&ECDH_P384, key.serialized_der()).ok().map(Self);
        }
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..text.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        PrivateKey::from_private_key(&ECDH_P384, &bytes).ok().map(Self)
    }

    pub(super) fn to_hex(&self) -> String {
        hex(self.scalar().as_ref())
    }

    /// The first password of `admin`. Every node derives the same one, and it does not reveal the secret.
    pub(super) fn admin_password(&self) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.scalar().as_ref());
        hex(&hmac::sign(&key, b"milena admin password").as_ref()[..PASSWORD_BYTES])
    }

    fn scalar(&self) -> EcPrivateKeyBin<'static> {
        self.0.as_be_bytes().expect("a P-384 key has a scalar")
    }

    /// Issues a certificate for `hosts`. The authority has the same name and key on every node, so its certificates are
    /// interchangeable in a trust store.
    pub(super) fn issue(&self, hosts: Vec<String>) -> Result<Certificates> {
        let key: Pkcs8V1Der<'_> = self.0.as_der()?;
        let mut authority = parameters("cluster-ca", Vec::new(), 3650)?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::try_from(key.as_ref())?)?;
        let node_key = KeyPair::generate()?;
        Ok(Certificates {
            authority: authority.pem(),
            authority_key: authority.key().serialize_pem(),
            node: parameters("node", hosts, 365)?.signed_by(&node_key, &authority)?.pem(),
            node_key: node_key.serialize_pem(),
        })
    }
}

fn parameters(subject: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, subject);
    // A client's clock may be behind.
    parameters.not_before = (SystemTime::now() - DAY).into();
    parameters.not_after = (SystemTime::now() + DAY * days).into();
    // Python's default verification requires it.
    parameters.use_authority_key_identifier_extension = true;
    Ok(parameters)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
