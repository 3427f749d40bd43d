//! The scalar types, and the conversion of their numbers between text and the bits on the wire.

use super::wire::WireType;

/// Numbered as in a descriptor.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scalar {
    Double = 1,
    Float = 2,
    Int64 = 3,
    Uint64 = 4,
    Int32 = 5,
    Fixed64 = 6,
    Fixed32 = 7,
    Bool = 8,
    String = 9,
    Bytes = 12,
    Uint32 = 13,
    Sfixed32 = 15,
    Sfixed64 = 16,
    Sint32 = 17,
    Sint64 = 18,
}

const KEYWORDS: &[(Scalar, &str)] = &[
    (Scalar::String, "string"),
    (Scalar::Int32, "int32"),
    (Scalar::Int64, "int64"),
    (Scalar::Bool, "bool"),
    (Scalar::Double, "double"),
    (Scalar::Float, "float"),
    (Scalar::Bytes, "bytes"),
    (Scalar::Uint32, "uint32"),
    (Scalar::Uint64, "uint64"),
    (Scalar::Sint32, "sint32"),
    (Scalar::Sint64, "sint64"),
    (Scalar::Fixed32, "fixed32"),
    (Scalar::Fixed64, "fixed64"),
    (Scalar::Sfixed32, "sfixed32"),
    (Scalar::Sfixed64, "sfixed64"),
];

impl Scalar {
    pub(super) fn from_keyword(word: &str) -> Option<Self> {
        KEYWORDS.iter().find(|(_, keyword)| *keyword == word).map(|&(scalar, _)| scalar)
    }

    pub(super) fn from_number(number: i32) -> Option<Self> {
        KEYWORDS.iter().map(|&(scalar, _)| scalar).find(|&scalar| scalar as i32 == number)
    }

    pub(super) fn keyword(self) -> &'static str {
        KEYWORDS.iter().find(|(scalar, _)| *scalar == self).expect("every scalar has a keyword").1
    }

    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Double | Self::Fixed64 | Self::Sfixed64 => WireType::SixtyFourBit,
            Self::Float | Self::Fixed32 | Self::Sfixed32 => WireType::ThirtyTwoBit,
            Self::String | Self::Bytes => WireType::LengthDelimited,
            _ => WireType::Varint,
        }
    }

    pub(super) fn is_float(self) -> bool {
        matches!(self, Self::Float | Self::Double)
    }

    /// The bits of a Boolean or a decimal number, if it is in the range of this type.
    pub(super) fn parse(self, text: &str) -> Option<u64> {
        // A number that is too large is parsed as infinity.
        let is_word = || !text.contains(|character: char| character.is_ascii_digit());
        match self {
            Self::String | Self::Bytes => None,
            Self::Bool => text.parse::<bool>().ok().map(u64::from),
            Self::Double => text.parse::<f64>().ok().filter(|it| it.is_finite() || is_word()).map(f64::to_bits),
            Self::Float => Some(text.parse::<f32>().ok().filter(|it| it.is_finite() || is_word())?.to_bits().into()),
            _ => {
                let value: i128 = text.parse().ok()?;
                let bits =
                    if matches!(self, Self::Sint32 | Self::Sint64) { (value << 1) ^ (value >> 127) } else { value };
                (self.integer(bits as u64) == value).then_some(bits as u64)
            }
        }
    }

    /// The value of an integer type. A 32-bit type ignores the upper bits.
    pub(super) fn integer(self, bits: u64) -> i128 {
        match self {
            Self::Int32 | Self::Sfixed32 => (bits as i32).into(),
            Self::Int64 | Self::Sfixed64 => (bits as i64).into(),
            Self::Uint32 | Self::Fixed32 => (bits as u32).into(),
            Self::Sint32 => Self::Sint64.integer((bits as u32).into()),
            Self::Sint64 => i128::from(bits >> 1) ^ -i128::from(bits & 1),
            _ => bits.into(),
        }
    }

    /// The shortest text that is parsed to the same value.
    pub(super) fn format(self, bits: u64) -> String {
        match self {
            Self::Bool => (bits != 0).to_string(),
            Self::Double => format!("{:?}", f64::from_bits(bits)).to_lowercase(),
            Self::Float => format!("{:?}", f32::from_bits(bits as u32)).to_lowercase(),
            _ => self.integer(bits).to_string(),
        }
    }
}
