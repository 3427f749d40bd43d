//! The ASN.1 building blocks of RFC 4120, section 5. Every structure is a sequence of numbered fields.

use jiff::Timestamp;
use jiff::civil::{DateTime, date};

use super::Name;
use super::crypto::{Key, Usage};
use crate::asn1::{EXPLICIT_0, Element, SEQUENCE};

pub(super) const VERSION: i64 = 5;
pub(super) const APPLICATION_0: u8 = 0x60;
const TIME_FORMAT: &str = "%Y%m%d%H%M%SZ";

/// The application tags, which are also the message types.
#[derive(Clone, Copy)]
pub(super) enum Tag {
    Ticket = 1,
    Authenticator = 2,
    EncTicketPart = 3,
    AsReq = 10,
    AsRep = 11,
    TgsReq = 12,
    TgsRep = 13,
    ApReq = 14,
    ApRep = 15,
    EncAsRepPart = 25,
    EncTgsRepPart = 26,
    EncApRepPart = 27,
    Error = 30,
}

/// A decoded structure. A getter returns `None` for a missing or malformed field.
pub(super) struct Fields<'a>(Vec<Element<'a>>);

impl<'a> Fields<'a> {
    pub(super) fn parse(tag: Tag, bytes: &'a [u8]) -> Option<Self> {
        Self::of(Some(Element(bytes)).filter(|it| it.tag() == APPLICATION_0 | tag as u8)?.first().ok()?)
    }

    /// A sequence of structures.
    pub(super) fn parse_list(bytes: &'a [u8]) -> Option<Vec<Self>> {
        Element(bytes).children().ok()?.into_iter().map(Self::of).collect()
    }

    fn of(element: Element<'a>) -> Option<Self> {
        element.children().ok().map(Self)
    }

    pub(super) fn get(&self, number: u8) -> Option<Element<'a>> {
        self.0.iter().find(|it| it.tag() == EXPLICIT_0 | number)?.first().ok()
    }

    pub(super) fn nested(&self, number: u8) -> Option<Self> {
        Self::of(self.get(number)?)
    }

    pub(super) fn integer(&self, number: u8) -> Option<i64> {
        yasna::parse_ber(self.get(number)?.0, |reader| reader.read_i64()).ok()
    }

    pub(super) fn octets(&self, number: u8) -> Option<Vec<u8>> {
        self.get(number)?.octets().ok()
    }

    pub(super) fn flags(&self, number: u8) -> Option<u32> {
        Some(u32::from_be_bytes(*self.get(number)?.bits().ok()?.first_chunk()?))
    }

    pub(super) fn time(&self, number: u8) -> Option<i64> {
        let time = DateTime::strptime(TIME_FORMAT, self.octets(number)?).ok()?;
        Some(time.duration_since(date(1970, 1, 1).into()).as_secs())
    }

    /// The principal whose realm is in this field, and whose name is in the next.
    pub(super) fn name(&self, number: u8) -> Option<Name> {
        let text = |element: Element<'_>| String::from_utf8(element.octets().ok()?).ok();
        let components = self.nested(number + 1)?.get(1)?.children().ok()?.into_iter().map(text);
        Some(Name { components: components.collect::<Option<_>>()?, realm: text(self.get(number)?)? })
    }

    pub(super) fn key(&self, number: u8) -> Option<Key> {
        let key = self.nested(number)?;
        Key::new(key.integer(0)?, key.octets(1)?)
    }

    /// The key in an optional field, or else `default`.
    pub(super) fn key_or(&self, number: u8, default: &Key) -> Option<Key> {
        if self.get(number).is_some() { self.key(number) } else { Some(default.clone()) }
    }

    pub(super) fn decrypt(&self, number: u8, key: &Key, usage: Usage) -> Option<Vec<u8>> {
        key.decrypt(usage, &self.nested(number).filter(|data| data.integer(0) == Some(key.kind.id))?.octets(2)?)
    }
}

/// A value with its identifier octet and length.
pub(super) fn tagged(identifier: u8, contents: &[u8]) -> Vec<u8> {
    let mut encoded = octets(contents);
    encoded[0] = identifier;
    encoded
}

/// A structure. Empty values are left out.
pub(super) fn fields(fields: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let present = fields.iter().filter(|(_, value)| !value.is_empty());
    list(present.map(|(number, value)| tagged(EXPLICIT_0 | number, value)))
}

pub(super) fn message(tag: Tag, values: &[(u8, Vec<u8>)]) -> Vec<u8> {
    tagged(APPLICATION_0 | tag as u8, &fields(values))
}

pub(super) fn list(members: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    tagged(SEQUENCE, &Vec::from_iter(members).concat())
}

pub(super) fn integer(value: i64) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_i64(value))
}

pub(super) fn octets(bytes: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_bytes(bytes))
}

pub(super) fn flags(bits: u32) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_bitvec_bytes(&bits.to_be_bytes(), 32))
}

pub(super) fn text(text: &str) -> Vec<u8> {
    const GENERAL_STRING: u8 = 0x1b;
    tagged(GENERAL_STRING, text.as_bytes())
}

pub(super) fn time(seconds: i64) -> Vec<u8> {
    const GENERALIZED_TIME: u8 = 0x18;
    let time = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    tagged(GENERALIZED_TIME, time.strftime(TIME_FORMAT).to_string().as_bytes())
}

/// The name without its realm.
pub(super) fn name(name: &Name) -> Vec<u8> {
    const NT_PRINCIPAL: i64 = 1;
    const NT_SRV_INST: i64 = 2;
    let kind = if name.granting_realm().is_some() { NT_SRV_INST } else { NT_PRINCIPAL };
    fields(&[(0, integer(kind)), (1, list(name.components.iter().map(|it| text(it))))])
}

/// A key or a checksum, with the number of its type.
pub(super) fn typed(kind: i64, bytes: &[u8]) -> Vec<u8> {
    fields(&[(0, integer(kind)), (1, octets(bytes))])
}

pub(super) fn encrypted(key: &Key, usage: Usage, plain: &[u8]) -> Vec<u8> {
    fields(&[(0, integer(key.kind.id)), (2, octets(&key.encrypt(usage, plain)))])
}
