//! PKCS#12 stores (RFC 7292) that a password protects.

use rustls::pki_types::PrivateKeyDer;

use super::{Key, KeyEntry, Store, StoreError, pbe};
use crate::asn1::Element;
use crate::certificate::Certificate;

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const FRIENDLY_NAME: &str = "1.2.840.113549.1.9.20";
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// Marks a certificate that keytool has imported as trusted.
const TRUSTED_USAGE: &str = "2.16.840.1.113894.746875.1.1";

/// The attributes that link a key to its certificate. Absent ones are empty.
#[derive(Default)]
struct Link {
    id: Vec<u8>,
    alias: String,
}

#[derive(Default)]
struct Bags {
    keys: Vec<(Link, Key)>,
    loose: Vec<(Link, Certificate)>,
    trusted: Vec<Certificate>,
}

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let fields = Element(bytes).children()?;
    let [_version, content, mac @ ..] = &fields[..] else { return Err(StoreError::Malformed) };
    let content = unwrap_content(*content, password)?;
    if let (Some(mac), Some(password)) = (mac.first(), password) {
        pbe::verify_mac(*mac, &content, password)?;
    }
    let mut bags = Bags::default();
    for part in Element(&content).children()? {
        Element(&unwrap_content(part, password)?).children()?.into_iter().try_for_each(|it| read_bag(it, &mut bags))?;
    }
    let (links, loose): (Vec<_>, _) = bags.loose.into_iter().unzip();
    let mut store = Store { trusted: bags.trusted, loose, ..Store::default() };
    for (Link { id, alias }, key) in bags.keys {
        let has_id = |link: &Link| !id.is_empty() && link.id == id;
        let has_alias = |link: &Link| !alias.is_empty() && link.alias.eq_ignore_ascii_case(&alias);
        let linked = links.iter().zip(&store.loose).filter(|(link, _)| has_id(link) || has_alias(link));
        let leaf = linked.min_by_key(|(link, _)| (!has_id(link), !has_alias(link)));
        let chain = leaf.map(|(_, leaf)| store.chain_from(leaf)).unwrap_or_default();
        store.keys.push(KeyEntry { alias, key, chain });
    }
    // OpenSSL writes a trust store without attributes.
    if store.keys.is_empty() && store.trusted.is_empty() {
        store.trusted = std::mem::take(&mut store.loose);
    }
    Ok(store)
}

/// The data in a ContentInfo.
fn unwrap_content(info: Element<'_>, password: Option<&str>) -> Result<Vec<u8>, StoreError> {
    let [kind, content] = info.fields()?;
    match &*kind.oid()? {
        DATA => Ok(content.first()?.octets()?),
        ENCRYPTED_DATA => {
            let [_version, encrypted] = content.first()?.fields()?;
            let [_kind, algorithm, data] = encrypted.fields()?;
            pbe::decrypt(algorithm, &data.octets()?, password.unwrap_or_default())?.ok_or(StoreError::Password)
        }
        _ => Err(StoreError::Malformed),
    }
}

fn read_bag(bag: Element<'_>, bags: &mut Bags) -> Result<(), StoreError> {
    let fields = bag.children()?;
    let [kind, value, attributes @ ..] = &fields[..] else { return Err(StoreError::Malformed) };
    let mut link = Link::default();
    let mut is_trusted = false;
    for attribute in attributes.first().map(|it| it.children()).transpose()?.unwrap_or_default() {
        let [name, values] = attribute.fields()?;
        match &*name.oid()? {
            LOCAL_KEY_ID => link.id = values.first()?.octets()?,
            FRIENDLY_NAME => {
                let units =
                    Vec::from_iter(values.first()?.octets()?.as_chunks().0.iter().copied().map(u16::from_be_bytes));
                link.alias = String::from_utf16_lossy(&units);
            }
            TRUSTED_USAGE => is_trusted = true,
            _ => {}
        }
    }
    let value = value.first()?;
    match &*kind.oid()? {
        KEY_BAG => bags.keys.push((link, Key::Plain(PrivateKeyDer::Pkcs8(value.0.to_vec().into())))),
        ENCRYPTED_KEY_BAG => bags.keys.push((link, Key::Encrypted(value.0.to_vec()))),
        CERTIFICATE_BAG => {
            let [_kind, certificate] = value.fields()?;
            let certificate = Certificate::parse(&certificate.first()?.octets()?)?;
            if is_trusted { bags.trusted.push(certificate) } else { bags.loose.push((link, certificate)) }
        }
        _ => {}
    }
    Ok(())
}
