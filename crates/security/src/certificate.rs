//! The parts of an X.509 certificate that rustls does not expose, and names as Java prints them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm};
use rustls::server::ParsedCertificate;
use yasna::ASN1Result;

use crate::asn1::{EXPLICIT_0, Element, invalid};

/// The attribute types that have a keyword in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    (COMMON_NAME, "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];
const COMMON_NAME: &str = "2.5.4.3";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const NAME_CONSTRAINTS: &str = "2.5.29.30";

/// A parsed certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The subject in the form of RFC 2253.
    pub subject: String,
    /// The subject alternative names, such as `DNS:host` and `IP:192.0.2.1`.
    pub alternative_names: BTreeSet<String>,
    /// The validity period, in seconds since 1970.
    pub validity: RangeInclusive<i64>,
    pub(crate) der: CertificateDer<'static>,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) issuer_der: Vec<u8>,
    /// The encoded SubjectPublicKeyInfo.
    pub(crate) key_info: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    pub(crate) is_version_1: bool,
    pub(crate) is_ca: bool,
    pub(crate) has_name_constraints: bool,
    key_algorithm: Vec<u8>,
    common_name: Option<String>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> ASN1Result<Self> {
        let fields = Element(der).first()?.children()?;
        let has_version = fields.first().is_some_and(|first| first.tag() == EXPLICIT_0);
        let [_serial, _algorithm, issuer, validity, subject, key_info, optional @ ..] =
            &fields[usize::from(has_version)..]
        else {
            return Err(invalid());
        };
        let ([not_before, not_after], [key_algorithm, public_key]) = (validity.fields()?, key_info.fields()?);
        let (is_version_1, (name, common_name)) = (!has_version && optional.is_empty(), parse_name(*subject)?);
        let mut certificate = Self {
            subject: name,
            alternative_names: BTreeSet::new(),
            validity: seconds(not_before)?..=seconds(not_after)?,
            der: der.to_vec().into(),
            subject_der: subject.0.to_vec(),
            issuer_der: issuer.0.to_vec(),
            key_info: key_info.0.to_vec(),
            public_key: public_key.bits()?,
            is_version_1,
            is_ca: is_version_1 && subject.0 == issuer.0,
            has_name_constraints: false,
            key_algorithm: key_algorithm.contents()?,
            common_name,
        };
        if let Some(extensions) = optional.iter().find(|field| field.tag() == EXPLICIT_0 + 3) {
            extensions.first()?.children()?.into_iter().try_for_each(|it| certificate.read_extension(it))?;
        }
        Ok(certificate)
    }

    fn read_extension(&mut self, extension: Element<'_>) -> ASN1Result<()> {
        let [id, .., value] = extension.children()?[..] else { return Err(invalid()) };
        let value = value.octets()?;
        match &*id.oid()? {
            ALTERNATIVE_NAMES => {
                let names = Element(&value).children()?.into_iter().map(alternative_name);
                self.alternative_names = names.collect::<Result<_, _>>()?;
            }
            // The first member is the BOOLEAN `cA`, unless it has its default.
            BASIC_CONSTRAINTS => self.is_ca = Element(&value).first().is_ok_and(|it| matches!(it.0, [1, 1, 0xff])),
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            _ => {}
        }
        Ok(())
    }

    /// Whether a client that verifies host names accepts the certificate for `host`.
    pub fn is_for_host(&self, host: &str) -> bool {
        ServerName::try_from(host).is_ok_and(|name| self.has_alternative_name(&name) || self.has_common_name(&name))
    }

    pub(crate) fn has_alternative_name(&self, name: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(&self.der).and_then(|it| rustls::client::verify_server_name(&it, name)).is_ok()
    }

    /// As in Java, the common name counts for a host name if the certificate has no DNS name.
    pub(crate) fn has_common_name(&self, name: &ServerName<'_>) -> bool {
        let (ServerName::DnsName(host), Some(pattern)) = (name, &self.common_name) else { return false };
        let host = host.as_ref().trim_end_matches('.');
        let matches = match pattern.strip_prefix("*.").filter(|domain| domain.contains('.')) {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => host.eq_ignore_ascii_case(pattern),
        };
        matches && !self.alternative_names.iter().any(|name| name.starts_with("DNS:"))
    }

    /// Whether this certificate's key has signed `message`.
    pub(crate) fn verifies(&self, by: &dyn SignatureVerificationAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        *by.public_key_alg_id() == *self.key_algorithm
            && by.verify_signature(&self.public_key, message, signature).is_ok()
    }

    /// Whether `issuer` has signed this certificate with one of `algorithms`.
    pub(crate) fn is_signed_by(&self, issuer: &Self, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        let Ok([signed, algorithm, signature]) = Element(&self.der).fields() else { return false };
        let (Ok(algorithm), Ok(signature)) = (algorithm.contents(), signature.bits()) else { return false };
        let mut named = algorithms.iter().filter(|it| *it.signature_alg_id() == *algorithm);
        self.issuer_der == issuer.subject_der && named.any(|it| issuer.verifies(*it, signed.0, &signature))
    }
}

/// A UTCTime or GeneralizedTime, in seconds since 1970.
fn seconds(time: Element<'_>) -> ASN1Result<i64> {
    const UTC_TIME: u8 = 0x17;
    let text = time.octets()?;
    let century: &[u8] = match (time.tag(), text.first()) {
        (UTC_TIME, Some(b'5'..)) => b"19",
        (UTC_TIME, _) => b"20",
        _ => b"",
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", [century, &text].concat()).map_err(|_| invalid())?;
    // The end of the year 9999, which stands for no expiry, is beyond the range of a timestamp.
    Ok(time.duration_since(Offset::UTC.to_datetime(jiff::Timestamp::UNIX_EPOCH)).as_secs())
}

fn alternative_name(name: Element<'_>) -> ASN1Result<String> {
    let value = name.contents()?;
    let ip = <[u8; 4]>::try_from(&*value).map(IpAddr::from).or(<[u8; 16]>::try_from(&*value).map(IpAddr::from));
    Ok(match (name.tag(), ip) {
        (0x82, _) => format!("DNS:{}", value.escape_ascii()),
        (0x86, _) => format!("URI:{}", value.escape_ascii()),
        (0x87, Ok(ip)) => format!("IP:{ip}"),
        _ => hex(name),
    })
}

/// A name as `X500Principal.getName` prints it, and its most specific common name.
fn parse_name(name: Element<'_>) -> ASN1Result<(String, Option<String>)> {
    let (mut parts, mut common_name) = (Vec::new(), None);
    for part in name.children()?.into_iter().rev() {
        let mut attributes = Vec::new();
        for attribute in part.children()? {
            let [id, value] = attribute.fields()?;
            let id = id.oid()?;
            let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);
            let text = keyword.and_then(|_| text(value));
            let shown = text.as_deref().map_or_else(|| hex(value), escape);
            attributes.push(format!("{}={shown}", keyword.unwrap_or(&id)));
            common_name = common_name.or(text.filter(|_| id == COMMON_NAME));
        }
        parts.push(attributes.join("+"));
    }
    Ok((parts.join(","), common_name))
}

fn text(value: Element<'_>) -> Option<String> {
    let bytes = value.octets().ok()?;
    match (value.tag(), bytes.as_chunks()) {
        // UTF8String, PrintableString, IA5String and GeneralString.
        (0x0c | 0x13 | 0x16 | 0x1b, _) => String::from_utf8(bytes).ok(),
        // TeletexString.
        (0x14, _) => Some(bytes.into_iter().map(char::from).collect()),
        // BMPString.
        (0x1e, (units, [])) => {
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

fn hex(value: Element<'_>) -> String {
    value.0.iter().fold("#".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}
