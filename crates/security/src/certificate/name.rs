//! Distinguished names, as Java prints and compares them.

use x509_parser::asn1_rs::{Any, Class, Oid, Tag, ToDer};
use x509_parser::oid_registry::OID_X509_COMMON_NAME;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::asn1::Element;

/// The attribute types that have a keyword in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The name as `X500Principal.getName` prints it. `None` if it is malformed.
pub(super) fn rfc_2253(name: &X509Name<'_>) -> Option<String> {
    // x509-parser stops at a malformed attribute without an error. The shorter name would be another principal.
    let encoded = Element(name.as_raw()).children().ok()?;
    let mut parts = Vec::new();
    for (part, encoded) in name.iter().zip(encoded) {
        let attributes: Vec<_> = part.iter().map(attribute).collect::<Option<_>>()?;
        if attributes.len() != encoded.children().ok()?.len() {
            return None;
        }
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = dotted(attribute.attr_type())?;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);
    let value = match keyword.and_then(|_| text(attribute.attr_value())) {
        Some(text) => escape(&text),
        None => hex(&attribute.attr_value().to_der_vec().ok()?),
    };
    Some(format!("{}={value}", keyword.unwrap_or(&id)))
}

/// The library's own form is wrong for UUIDs (2.25), and for a second arc above 39.
fn dotted(id: &Oid<'_>) -> Option<String> {
    let push = |sum: u128, digit: &u8| Some(sum.checked_mul(0x80)? | u128::from(digit & 0x7f));
    let mut arcs = id.as_bytes().split_inclusive(|byte| *byte < 0x80).map(|digits| match digits {
        [0x80, ..] | [.., 0x80..=0xff] => None,
        _ => digits.iter().try_fold(0, push),
    });
    let first_two = arcs.next()??;
    let first = (first_two / 40).min(2);
    arcs.try_fold(format!("{first}.{}", first_two - 40 * first), |text, arc| Some(text + "." + &arc?.to_string()))
}

/// The most specific common name, which is the first in RFC 2253 form.
pub(super) fn common_name(name: &X509Name<'_>) -> Option<String> {
    let names = name.iter().filter_map(|part| part.iter().find(|it| *it.attr_type() == OID_X509_COMMON_NAME));
    text(names.last()?.attr_value())
}

/// A form that ignores case, repeated blanks, and the choice between PrintableString and UTF8String.
pub(crate) fn canonical(name: &X509Name<'_>) -> Vec<Vec<String>> {
    let canonical = |attribute: &AttributeTypeAndValue<'_>| {
        let id = dotted(attribute.attr_type()).unwrap_or_default();
        let value = attribute.attr_value();
        let has_keyword = KEYWORDS.iter().any(|(known, _)| *known == id);
        match text(value).filter(|_| has_keyword && matches!(value.tag(), Tag::PrintableString | Tag::Utf8String)) {
            Some(text) => {
                format!("{id}={:?}", Vec::from_iter(text.to_lowercase().split(' ').filter(|it| !it.is_empty())))
            }
            None => format!("{id}={}{}", value.tag().0, hex(value.data)),
        }
    };
    name.iter().map(|part| part.iter().map(canonical).collect()).collect()
}

fn text(value: &Any<'_>) -> Option<String> {
    match (value.tag(), value.data.as_chunks()) {
        _ if value.class() != Class::Universal || value.header.is_constructed() => None,
        (Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString, _) => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        (Tag::TeletexString, _) => Some(value.data.iter().copied().map(char::from).collect()),
        (Tag::BmpString, (units, [])) => {
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => None,
    }
}

fn escape(value: &str) -> String {
    let blank = [' ', '\r'];
    let inner = value.len() - value.trim_start_matches(blank).len()..value.trim_end_matches(blank).len();
    let escaped = value.char_indices().map(|(at, c)| match c {
        '\0' => "\\00".to_owned(),
        _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => format!("\\{c}"),
        _ => c.to_string(),
    });
    escaped.collect()
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold("#".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}
