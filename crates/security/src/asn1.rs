//! Walks ASN.1 values. Stores may use BER, and their structures have many optional parts, so a value is decoded one
//! level at a time.

use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, parse_ber};

/// The identifier octets that select between alternatives.
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const EXPLICIT_0: u8 = 0xa0;
const CONSTRUCTED: u8 = 0x20;
/// The tag number that announces a longer one. None of the formats has such a tag.
const LONG_TAG: u8 = 0x1f;
/// The length octet of a value that ends with two zeros. Greater ones count the octets of a length.
const INDEFINITE: u8 = 0x80;
/// Limit on nested values of indefinite length.
const MAX_DEPTH: usize = 32;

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
        let mut rest = contents_of(self.0).filter(|_| self.tag() & CONSTRUCTED != 0).ok_or_else(invalid)?;
        let mut members = Vec::new();
        while !rest.is_empty() {
            let (_, after) = split_value(rest, 0).ok_or_else(invalid)?;
            members.push(Self(&rest[..rest.len() - after.len()]));
            rest = after;
        }
        Ok(members)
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
        contents_of(self.0).map(Vec::from).ok_or_else(invalid)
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

/// The contents of exactly one value.
fn contents_of(bytes: &[u8]) -> Option<&[u8]> {
    split_value(bytes, 0).and_then(|(contents, after)| after.is_empty().then_some(contents))
}

/// The contents of the first value, and the bytes after it. yasna's `read_der` and `read_tagged_der` are no substitute:
/// a length near 2^64 overflows their position, so that they never return.
fn split_value(bytes: &[u8], depth: usize) -> Option<(&[u8], &[u8])> {
    let (&[tag, length], rest) = bytes.split_first_chunk()?;
    match length {
        _ if tag == 0 || tag & LONG_TAG == LONG_TAG => None,
        ..INDEFINITE => rest.split_at_checked(length.into()),
        INDEFINITE if tag & CONSTRUCTED == 0 || depth == MAX_DEPTH => None,
        INDEFINITE => {
            let mut after = rest;
            while !after.starts_with(&[0, 0]) {
                (_, after) = split_value(after, depth + 1)?;
            }
            Some((&rest[..rest.len() - after.len()], &after[2..]))
        }
        _ => {
            let (octets, rest) = rest.split_at_checked((length - INDEFINITE).into())?;
            let length = octets.iter().try_fold(0_usize, |sum, it| Some(sum.checked_mul(256)? | usize::from(*it)))?;
            rest.split_at_checked(length)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_have_short_long_or_indefinite_lengths() {
        let members: [&[u8]; 3] = [b"\x04\x02\0\0", b"\x04\x82\0\x01a", b"\x24\x80\x04\x01b\x04\x01c\0\0"];
        let sequence = [&b"\x30\x80"[..], &members.concat(), b"\0\0"].concat();
        let children = Element(&sequence).children().unwrap();
        assert_eq!(Vec::from_iter(children.iter().map(|it| it.0)), members);
        assert_eq!(children[2].octets().unwrap(), b"bc");
        assert!((0..sequence.len()).all(|end| Element(&sequence[..end]).children().is_err()));
    }

    #[test]
    fn malformed_lengths_and_deep_nesting_are_rejected() {
        let overflowing = [&b"\x30\x0a\x04\x88"[..], &(-10_i64).to_be_bytes()].concat();
        let deep = [b"\x30\x80".repeat(100_000), b"\0\0".repeat(100_000)].concat();
        for bytes in
            [&overflowing[..], &deep, b"\x30\x89\x01\0\0\0\0\0\0\0\0", b"\x30\0\0", b"\x30\x04\x04\x80\0\0", b"\x04\0"]
        {
            assert!(Element(bytes).children().is_err());
        }
    }
}
