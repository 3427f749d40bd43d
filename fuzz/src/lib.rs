//! Support for the targets behind a signature or encryption. Their input is a list of edits to a valid message, which
//! the target signs or encrypts afterwards. They need no seed corpus, and check at startup that the empty input logs in.

use std::sync::Arc;

use milena_security::{ListenerSpec, NodeSecurity, Protocol, SecuredListener, SecurityError, Target};

/// A P-256 key in PKCS#8.
pub const EC_KEY: &str = include_str!("../../crates/security/tests/data/ec.key");
pub const SEQUENCE: u8 = 0x30;
pub const OCTET_STRING: u8 = 0x04;
const CONSTRUCTED: u8 = 0x20;
const PARTS: u8 = 4;
const MAX_EDITS: usize = 16;
const MAX_REPEATED_BYTES: usize = 1 << 16;

/// A listener named `L`, with either TLS in both directions or SASL.
pub fn listener(tls: bool, settings: &[(&str, &str)]) -> Result<Arc<SecuredListener>, SecurityError> {
    let protocol = Protocol { tls, sasl: !tls };
    let spec = ListenerSpec { name: "L".into(), protocol, accepts: true, target: tls.then_some(Target::Broker) };
    let listener = NodeSecurity::new(vec![spec], &settings.iter().copied().collect()).listener("L")?;
    Ok(listener.expect("the listener is not PLAINTEXT"))
}

/// Encodes a DER element.
pub fn der(identifier: u8, contents: &[u8]) -> Vec<u8> {
    let mut encoded = yasna::construct_der(|writer| writer.write_bytes(contents));
    encoded[0] = identifier;
    encoded
}

/// The DER elements in a sequence's contents.
pub fn elements(contents: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(&der(SEQUENCE, contents), |reader| reader.collect_sequence_of(|it| it.read_der())).ok()
}

/// The contents of a valid DER element.
pub fn contents(element: &[u8]) -> Vec<u8> {
    yasna::parse_der(element, |reader| reader.read_tagged_der()).expect("the element is valid").value().to_vec()
}

/// The edits of one part of a message. Its values are numbered in the order in which they are edited.
#[derive(Default)]
pub struct Edits<'a> {
    /// The number of a value, the operation and its operand.
    edits: Vec<(u8, u8, &'a [u8])>,
    next: u8,
}

impl<'a> Edits<'a> {
    /// An edit has one byte each for the part, the value's number, the operation and the length of the operand that follows.
    pub fn parse(mut input: &'a [u8]) -> [Self; PARTS as usize] {
        let mut parts: [Self; PARTS as usize] = Default::default();
        for _ in 0..MAX_EDITS {
            let [part, number, operation, length, ref rest @ ..] = *input else { break };
            let (operand, rest) = rest.split_at(rest.len().min(length.into()));
            parts[usize::from(part % PARTS)].edits.push((number, operation, operand));
            input = rest;
        }
        parts
    }

    /// Edits the next value.
    pub fn bytes(&mut self, value: impl Into<Vec<u8>>) -> Vec<u8> {
        let mut value = value.into();
        for &(_, operation, operand) in self.edits.iter().filter(|(number, ..)| *number == self.next) {
            match operation % 5 {
                0 => value = operand.to_vec(),
                1 => value.iter_mut().zip(operand).for_each(|(byte, mask)| *byte ^= mask),
                2 => value.extend(operand),
                3 => value.truncate(operand.len()),
                _ if value.len() * operand.len() <= MAX_REPEATED_BYTES => value = value.repeat(operand.len()),
                _ => {}
            }
        }
        self.next = self.next.wrapping_add(1);
        value
    }

    /// Edits the contents and the encoding of a valid element and of all in it. The enclosing lengths stay correct.
    pub fn der(&mut self, element: &[u8]) -> Vec<u8> {
        let mut inner = contents(element);
        // An X.509 extension wraps its value in an octet string.
        let is_nested = element[0] & CONSTRUCTED != 0 || element[0] == OCTET_STRING && inner.starts_with(&[SEQUENCE]);
        if is_nested && let Some(children) = elements(&inner) {
            inner = children.iter().map(|child| self.der(child)).collect::<Vec<_>>().concat();
        }
        let encoded = der(element[0], &self.bytes(inner));
        self.bytes(encoded)
    }
}
