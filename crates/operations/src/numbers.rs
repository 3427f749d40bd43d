//! Keys, values and headers that are one binary number, as Kafka's `LongSerializer` and its like write them.

use std::fmt;
use std::str::FromStr;

use crate::ParseError;

/// The encoding of a number, such as `int64`, or `uint16le` in little-endian order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NumberType {
    kind: Kind,
    bytes: usize,
    is_little_endian: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
}

impl NumberType {
    /// All types, the big-endian ones first.
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for is_little_endian in [false, true] {
            for kind in [Kind::Signed, Kind::Unsigned, Kind::Float] {
                let min_bytes = if kind == Kind::Float { 4 } else { 1 + usize::from(is_little_endian) };
                let sizes = [1, 2, 4, 8].into_iter().filter(|bytes| *bytes >= min_bytes);
                all.extend(sizes.map(|bytes| Self { kind, bytes, is_little_endian }));
            }
        }
        all
    }

    /// The likely type and the number, for an `int32`, `int64` or `float64` of everyday magnitude. Text is no number.
    pub fn guess(bytes: &[u8]) -> Option<(Self, String)> {
        let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
        let kind = match (bytes.len(), bytes) {
            (4 | 8, [0, ..] | [0xff, 0xff, ..]) => Kind::Signed,
            (8, _) if str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_binary)) => return None,
            (8, _) if (1e-6..1e12).contains(&f64::from_be_bytes(*bytes.first_chunk()?).abs()) => Kind::Float,
            _ => return None,
        };
        let guessed = Self { kind, bytes: bytes.len(), is_little_endian: false };
        Some((guessed, guessed.decode(bytes).ok()?))
    }

    /// The number as JSON, in which `"NaN"`, `"inf"` and `"-inf"` are strings. Fails for any other size.
    pub fn decode(self, bytes: &[u8]) -> Result<String, ParseError> {
        if bytes.len() != self.bytes {
            return Err(ParseError(format!("its size is {}, and that of {self} is {}", bytes.len(), self.bytes)));
        }
        let bits = self.reorder(bytes).into_iter().fold(0, |bits, byte| (bits << 8) | u64::from(byte));
        let unused = 64 - 8 * self.bytes;
        let text = match self.kind {
            Kind::Signed => ((bits << unused).cast_signed() >> unused).to_string(),
            Kind::Unsigned => bits.to_string(),
            Kind::Float if self.bytes == 4 => format!("{:?}", f32::from_bits(bits as u32)),
            Kind::Float => format!("{:?}", f64::from_bits(bits)),
        };
        Ok(if text.ends_with(char::is_alphabetic) { format!("\"{text}\"") } else { text })
    }

    /// The inverse of [`decode`](Self::decode). Fails for a number outside the type's range.
    pub fn encode(self, text: &str) -> Result<Vec<u8>, ParseError> {
        let text = text.trim().trim_matches('"');
        let unused = 64 - 8 * self.bytes;
        // Parsing turns an overflow into infinity.
        let is_word = text.ends_with(char::is_alphabetic);
        let bits = match self.kind {
            Kind::Signed => text.parse::<i64>().ok().filter(|n| (n << unused) >> unused == *n).map(i64::cast_unsigned),
            Kind::Unsigned => text.parse::<u64>().ok().filter(|n| *n <= u64::MAX >> unused),
            Kind::Float if self.bytes == 4 => {
                text.parse::<f32>().ok().filter(|n| n.is_finite() || is_word).map(|n| n.to_bits().into())
            }
            Kind::Float => text.parse::<f64>().ok().filter(|n| n.is_finite() || is_word).map(f64::to_bits),
        };
        let bits = bits.ok_or_else(|| ParseError(format!("`{text:.40}` is not a number of the type {self}")))?;
        Ok(self.reorder(&bits.to_be_bytes()[8 - self.bytes..]))
    }

    /// Converts to or from big-endian order.
    fn reorder(self, bytes: &[u8]) -> Vec<u8> {
        if self.is_little_endian { bytes.iter().rev().copied().collect() } else { bytes.to_vec() }
    }
}

impl fmt::Display for NumberType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Signed => "int",
            Kind::Unsigned => "uint",
            Kind::Float => "float",
        };
        write!(f, "{kind}{}{}", 8 * self.bytes, if self.is_little_endian { "le" } else { "" })
    }
}

impl FromStr for NumberType {
    type Err = ParseError;

    /// Also accepts Java's names.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        const EXPECTED: &str = "expected int8, int16, int32, int64, uint8 to uint64, float32 or float64, and the suffix \
                                le for little-endian order";
        let name = match text {
            "short" => "int16",
            "int" | "integer" => "int32",
            "long" => "int64",
            "float" => "float32",
            "double" => "float64",
            other => other,
        };
        Self::all().into_iter().find(|it| it.to_string() == name).ok_or_else(|| ParseError(EXPECTED.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> NumberType {
        name.parse().unwrap()
    }

    #[test]
    fn numbers_convert_in_both_directions() {
        for (name, bytes, text) in [
            ("int8", &[0x80][..], "-128"),
            ("int16le", &[0xfe, 0xff], "-2"),
            ("int", &[0, 0, 1, 0], "256"),
            ("long", &i64::MIN.to_be_bytes(), "-9223372036854775808"),
            ("uint64", &[0xff; 8], "18446744073709551615"),
            ("float32", &0.1f32.to_be_bytes(), "0.1"),
            ("float64le", &1e300f64.to_le_bytes(), "1e300"),
            ("double", &f64::NEG_INFINITY.to_be_bytes(), "\"-inf\""),
        ] {
            assert_eq!(named(name).decode(bytes).unwrap(), text);
            assert_eq!(named(name).encode(text).unwrap(), bytes);
            assert!(named(name).decode(&bytes[1..]).is_err());
        }
    }

    #[test]
    fn a_number_outside_its_type_is_rejected() {
        for (name, text) in [("int8", "128"), ("uint8", "256"), ("uint64", "-1"), ("int", "1.5"), ("float", "1e39")] {
            assert!(named(name).encode(text).is_err(), "{name} {text}");
        }
    }

    #[test]
    fn only_likely_numbers_are_guessed() {
        assert_eq!(NumberType::guess(&(-7i32).to_be_bytes()), Some((named("int32"), "-7".to_owned())));
        assert_eq!(NumberType::guess(&21.5f64.to_be_bytes()), Some((named("float64"), "21.5".to_owned())));
        for bytes in [&b"ABCDEFGH"[..], b"ABCDEF\r\n", b"1234", b"\0\0\x01", b"\xde\xad\xbe\xef", &[0x99; 8], b""] {
            assert_eq!(NumberType::guess(bytes), None, "{bytes:?}");
        }
    }
}
