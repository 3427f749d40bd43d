//! The tokens of RFC 4121, and the negotiation of a security layer in RFC 4752.

use subtle::ConstantTimeEq;

use super::crypto::{Key, Usage};
use super::der;
use crate::asn1::Element;

/// The encoded object identifier 1.2.840.113554.1.2.2.
const MECHANISM: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
pub(super) const AP_REQ: &[u8] = &[1, 0];
pub(super) const AP_REP: &[u8] = &[2, 0];
const WRAP: &[u8] = &[5, 4];

/// The type of an authenticator's checksum that holds the context flags, and their position in it.
pub(super) const CHECKSUM_TYPE: i64 = 0x8003;
pub(super) const FLAGS_AT: usize = 20;
pub(super) const MUTUAL: u8 = 2;
pub(super) const INTEGRITY: u8 = 32;

/// The flags of a wrap token.
const FROM_ACCEPTOR: u8 = 1;
const SEALED: u8 = 2;
const ACCEPTOR_SUBKEY: u8 = 4;

const HEADER_BYTES: usize = 16;
const NO_SECURITY_LAYER: u8 = 1;

pub(super) fn frame(token_id: &[u8], message: &[u8]) -> Vec<u8> {
    der::tagged(der::APPLICATION_0, &[MECHANISM, token_id, message].concat())
}

pub(super) fn unframe(token_id: &[u8], token: &[u8]) -> Option<Vec<u8>> {
    let contents = Some(Element(token)).filter(|it| it.tag() == der::APPLICATION_0)?.contents().ok()?;
    contents.strip_prefix(MECHANISM)?.strip_prefix(token_id).map(Vec::from)
}

/// One side of an established context. Each side sends one wrap token, so the peer's sequence number is not checked.
pub(super) struct Context {
    pub(super) key: Key,
    pub(super) is_acceptor: bool,
    pub(super) has_acceptor_subkey: bool,
    pub(super) sequence: u32,
}

fn usage(is_acceptor: bool) -> Usage {
    if is_acceptor { Usage::AcceptorWrap } else { Usage::InitiatorWrap }
}

impl Context {
    /// The token that offers, or selects, authentication without a security layer.
    pub(super) fn no_layer_token(&self) -> Vec<u8> {
        let payload = &[NO_SECURITY_LAYER, 0, 0, 0][..];
        let flags = u8::from(self.is_acceptor) * FROM_ACCEPTOR + u8::from(self.has_acceptor_subkey) * ACCEPTOR_SUBKEY;
        let header =
            |trailer| [WRAP, &[flags, 0xff, 0, trailer, 0, 0], &u64::from(self.sequence).to_be_bytes()].concat();
        let checksum = self.key.checksum(usage(self.is_acceptor), &[payload, &header(0)].concat());
        [&header(checksum.len() as u8), payload, &checksum].concat()
    }

    /// Whether the peer's token is intact and agrees. As in Kafka, an authorization id in it is ignored.
    pub(super) fn agrees_to_no_layer(&self, token: &[u8]) -> bool {
        matches!(self.payload(token).as_deref(), Some([layers, _, _, _, ..]) if layers & NO_SECURITY_LAYER != 0)
    }

    fn payload(&self, token: &[u8]) -> Option<Vec<u8>> {
        let (header, body) = token.split_at_checked(HEADER_BYTES).filter(|_| token.starts_with(WRAP))?;
        let [extra, rotation] = [4, 6].map(|at| usize::from(u16::from_be_bytes([header[at], header[at + 1]])));
        let (rotated, rest) = body.split_at(rotation.checked_rem(body.len())?);
        let (mut body, usage) = ([rest, rotated].concat(), usage(!self.is_acceptor));
        if header[2] & SEALED != 0 {
            let plain = self.key.decrypt(usage, &body)?;
            return Some(plain[..plain.len().checked_sub(extra + HEADER_BYTES)?].to_vec());
        }
        let checksum = body.split_off(body.len().checked_sub(self.key.kind.mac_bytes)?);
        let signed = [&body, &header[..4], &[0; 4], &header[8..]].concat();
        bool::from(self.key.checksum(usage, &signed).ct_eq(&checksum)).then_some(body)
    }
}
