//! Replaces a node's certificate by one with the same subject and hosts. The node loads the file by itself.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::input::text;
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyIdMethod, KeyPair, PublicKeyData};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate, X509Name};

use super::{AUTHORITY_FILE, AUTHORITY_KEY_FILE, JoinSecret, NODE_DAYS, NODE_FILE, parameters, write};

/// The files and the clock can change at any time, so the node does not sleep until the day of the renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Renews the certificate in `dir` now and for as long as the process runs, whenever [`renew_if_due`] can.
pub fn keep_renewed(dir: &Path) -> Result<()> {
    let dir = dir.to_owned();
    let mut last_problem = None;
    let mut check = move || {
        let problem = renew_if_due(&dir).err().map(|error| format!("{error:#}"));
        if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::warn!("cannot renew the node's certificate: {problem}");
        }
        last_problem = problem;
    };

    // A node that has been down for long could not start with its old certificate.
    check();
    std::thread::Builder::new().name("certificate".into()).spawn(move || {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            check();
        }
    })?;
    Ok(())
}

/// Renews a certificate that has a third of its lifetime left, if the directory has the key of its issuer.
fn renew_if_due(dir: &Path) -> Result<()> {
    let key_file = dir.join(AUTHORITY_KEY_FILE);
    if !key_file.exists() || !dir.join(NODE_FILE).exists() {
        return Ok(());
    }

    let chain = read_certificates(&dir.join(NODE_FILE))?;
    let node = parse(&chain[0])?;

    // This is checked long before the renewal, because a new CA may have left the key of the old one behind.
    let stale = || format!("{} is not the key of its issuer: replace or delete that file", key_file.display());
    let key = read_key(&key_file)?;
    let authority = find_authority(dir, &key)?.with_context(stale)?;
    let authority = parse(&authority)?;
    ensure!(names_issuer(&node, &authority), stale());

    let (start, end) = (node.validity.not_before.timestamp(), node.validity.not_after.timestamp());
    if (start..end - (end - start) / 3).contains(&jiff::Timestamp::now().as_second()) {
        return Ok(());
    }

    let until = issue(dir, &node, &authority, key)?;
    tracing::info!(%until, "renewed the node's certificate");
    Ok(())
}

/// All CAs of `--secure` have the same name, so the id of the key decides.
fn names_issuer(node: &X509Certificate<'_>, authority: &X509Certificate<'_>) -> bool {
    let issuer_id = node.iter_extensions().find_map(|it| match it.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
        _ => None,
    });
    node.issuer().as_raw() == authority.subject().as_raw() && issuer_id.is_none_or(|id| Some(id) == key_id(authority))
}

/// Renews the certificate in `dir` with the key of one of its trusted CAs, and returns when the new one expires.
pub fn renew(dir: &Path, key_file: &Path) -> Result<jiff::Timestamp> {
    let chain = read_certificates(&dir.join(NODE_FILE))?;
    let key = read_key(key_file)?;

    // A certificate from a CA that the node does not trust would cut it off from the others.
    let trusted = dir.join(AUTHORITY_FILE);
    let untrusted = || format!("{} has no CA with this key; first add a new CA to it on every node", trusted.display());
    let authority = find_authority(dir, &key)?.with_context(untrusted)?;
    issue(dir, &parse(&chain[0])?, &parse(&authority)?, key)
}

fn issue(
    dir: &Path,
    old: &X509Certificate<'_>,
    authority: &X509Certificate<'_>,
    key: KeyPair,
) -> Result<jiff::Timestamp> {
    // Clients that trust only the root would need the rest of the chain.
    let name = authority.subject();
    ensure!(
        name.as_raw() == authority.issuer().as_raw(),
        "{name} is an intermediate CA; renew the certificate with its own tool"
    );

    let mut issuer = CertificateParams::default();
    issuer.distinguished_name = copy_name(name)?;
    if let Some(id) = key_id(authority) {
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.to_vec());
    }

    let node = parameters(copy_name(old.subject())?, hosts(old)?, NODE_DAYS)?;
    let node_key = KeyPair::generate()?;
    let certificate = node.signed_by(&node_key, &Issuer::new(issuer, key))?;
    write(dir, NODE_FILE, &format!("{}{}", node_key.serialize_pem(), certificate.pem()))?;
    Ok(jiff::Timestamp::from_second(node.not_after.unix_timestamp())?)
}

/// An error does not quote the path, because the secret may have been given in its place.
fn read_key(path: &Path) -> Result<KeyPair> {
    let text = text::read(path).context("cannot read the key of the CA")?;
    match JoinSecret::parse(&text) {
        Some(secret) => secret.key_pair(),
        None => KeyPair::from_pem(&text).ok().context("the key of the CA is neither unencrypted PEM nor a join secret"),
    }
}

/// The result is not empty.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let text = text::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let certificates = Vec::from_iter(CertificateDer::pem_slice_iter(text.as_bytes()).flatten());
    ensure!(!certificates.is_empty(), "{} has no certificate in PEM", path.display());
    Ok(certificates)
}

/// The trusted CA that has this key.
fn find_authority(dir: &Path, key: &KeyPair) -> Result<Option<CertificateDer<'static>>> {
    let has_key = |der: &CertificateDer<'_>| {
        parse(der).is_ok_and(|it| *it.public_key().subject_public_key.data == *key.der_bytes())
    };
    Ok(read_certificates(&dir.join(AUTHORITY_FILE))?.into_iter().find(has_key))
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>> {
    Ok(X509Certificate::from_der(der).context("a certificate is malformed")?.1)
}

fn key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|it| match it.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}

/// Keeps the types of the strings, because some clients compare names as bytes.
fn copy_name(name: &X509Name<'_>) -> Result<DistinguishedName> {
    let mut copy = DistinguishedName::new();
    for attribute in name.iter_attributes() {
        let text = attribute.as_str().with_context(|| format!("the name {name} is not UTF-8"))?;
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into()?),
            _ => DnValue::Utf8String(text.to_owned()),
        };
        copy.push(DnType::from_oid(&Vec::from_iter(attribute.attr_type().iter().into_iter().flatten())), value);
    }

    let is_whole = copy.iter().count() == name.iter_attributes().count() && copy.iter().count() == name.iter().count();
    ensure!(is_whole, "the name {name} repeats or combines attributes; renew the certificate with your CA's tool");
    Ok(copy)
}

fn hosts(certificate: &X509Certificate<'_>) -> Result<Vec<String>> {
    let mut hosts = Vec::new();
    for name in certificate.subject_alternative_name()?.iter().flat_map(|it| &it.value.general_names) {
        hosts.push(match *name {
            GeneralName::DNSName(host) => host.to_owned(),
            GeneralName::IPAddress(&[a, b, c, d]) => IpAddr::from([a, b, c, d]).to_string(),
            GeneralName::IPAddress(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes)?).to_string(),
            _ => bail!("the certificate has a name that is no host, {name}; renew it with your CA's tool"),
        });
    }
    Ok(hosts)
}
