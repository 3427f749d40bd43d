//! PKCS#12 stores (RFC 7292) that a password protects.

use rustls::pki_types::PrivateKeyDer;

use super::{Key, Store, StoreError, pbe};
use crate::asn1::Element;
use crate::certificate::Certificate;

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
/// The attributes of a key's own certificate, and of one that keytool has imported as trusted.
const ENTRY_ATTRIBUTES: [&str; 2] = ["1.2.840.113549.1.9.21", "2.16.840.1.113894.746875.1.1"];

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let fields = Element(bytes).children()?;
    let [_version, content, mac @ ..] = &fields[..] else { return Err(StoreError::Malformed) };
    let content = unwrap_content(*content, password)?;
    if let (Some(mac), Some(password)) = (mac.first(), password) {
        pbe::verify_mac(*mac, &content, password)?;
    }
    let mut store = Store::default();
    for part in Element(&content).children()? {
        Element(&unwrap_content(part, password)?)
            .children()?
            .into_iter()
            .try_for_each(|it| read_bag(it, &mut store))?;
    }
    // OpenSSL writes a trust store without attributes.
    if store.keys.is_empty() {
        store.certificates.iter_mut().for_each(|(_, is_trusted)| *is_trusted = true);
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

fn read_bag(bag: Element<'_>, store: &mut Store) -> Result<(), StoreError> {
    let fields = bag.children()?;
    let [kind, value, attributes @ ..] = &fields[..] else { return Err(StoreError::Malformed) };
    let value = value.first()?;
    match &*kind.oid()? {
        KEY_BAG => store.keys.push(Key::Plain(PrivateKeyDer::Pkcs8(value.0.to_vec().into()))),
        ENCRYPTED_KEY_BAG => store.keys.push(Key::Encrypted(value.0.to_vec())),
        CERTIFICATE_BAG => {
            let [_kind, certificate] = value.fields()?;
            let attributes = attributes.first().map(|it| it.children()).transpose()?.unwrap_or_default();
            let mut ids = attributes.iter().flat_map(|attribute| attribute.first()?.oid());
            let is_entry = ids.any(|id| ENTRY_ATTRIBUTES.contains(&&*id));
            store.certificates.push((Certificate::parse(&certificate.first()?.octets()?)?, is_entry));
        }
        _ => {}
    }
    Ok(())
}
