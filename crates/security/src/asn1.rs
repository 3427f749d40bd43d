//! Walks ASN.1 values. Stores may use BER, and their structures have many optional parts, so a value is decoded one
//! level at a time.

use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, parse_ber};

/// The identifier octets that select between alternatives.
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const EXPLICIT_0: u8 = 0xa0;

/// One encoded value, with its tag and length.
#[derive(Clone, Copy)]
pub(crate) struct Element<'a>(pub(crate) &'a [u8]);

pub(crate) fn invalid() -> ASN1Error {
    ASN1Error::new(ASN1ErrorKind::Invalid)
}

impl Element<'_> {
    /// The first identifier octet.
    pub(crate) fn tag(self) -> u8 {
        self.0.first().copied().unwrap_or_default()
    }

    /// The members of a sequence, a set or an explicit tag.
    pub(crate) fn children(self) -> ASN1Result<Vec<Self>> {
        parse_ber(self.0, |reader| {
            let tag = reader.lookahead_tag()?;
            reader.read_tagged_implicit(tag, |reader| {
                reader.collect_sequence_of(|member| Ok(Self(member.read_with_buffer(|it| it.read_der())?.1)))
            })
        })
    }

    /// The first `N` members.
    pub(crate) fn fields<const N: usize>(self) -> ASN1Result<[Self; N]> {
        self.children()?.first_chunk().copied().ok_or_else(invalid)
    }

    /// The first member.
    pub(crate) fn first(self) -> ASN1Result<Self> {
        self.fields().map(|[first]| first)
    }

    /// The octets of a string of any type, which may come in pieces.
    pub(crate) fn octets(self) -> ASN1Result<Vec<u8>> {
        parse_ber(self.0, |reader| {
            let tag = reader.lookahead_tag()?;
            reader.read_tagged_implicit(tag, |reader| reader.read_bytes())
        })
    }

    /// The encoding without the tag and the length.
    pub(crate) fn contents(self) -> ASN1Result<Vec<u8>> {
        parse_ber(self.0, |reader| Ok(reader.read_tagged_der()?.value().to_vec()))
    }

    /// A bit string of whole bytes.
    pub(crate) fn bits(self) -> ASN1Result<Vec<u8>> {
        self.contents()?.strip_prefix(&[0]).map(<[u8]>::to_vec).ok_or_else(invalid)
    }

    /// An object identifier in dotted form.
    pub(crate) fn oid(self) -> ASN1Result<String> {
        parse_ber(self.0, |reader| Ok(reader.read_oid()?.to_string()))
    }

    pub(crate) fn integer(self) -> ASN1Result<u32> {
        parse_ber(self.0, |reader| reader.read_u32())
    }
}
