//! Protobuf's binary encoding, without a schema.

pub(super) use prost_reflect::prost::encoding::WireType;
use prost_reflect::prost::encoding::{decode_key, decode_varint, encode_key, encode_varint};

use super::{MAX_RECORD_DEPTH, too_deep};
use crate::{Result, SchemaError};

/// The value of one field.
#[derive(Clone, Copy)]
pub(super) struct Raw<'b> {
    pub(super) wire_type: WireType,
    /// A varint or a fixed-size value.
    pub(super) bits: u64,
    /// The contents of a length-delimited value or a group.
    pub(super) bytes: &'b [u8],
}

fn truncated() -> SchemaError {
    SchemaError::record("a value is truncated")
}

impl<'b> Raw<'b> {
    pub(super) fn number(wire_type: WireType, bits: u64) -> Self {
        Self { wire_type, bits, bytes: &[] }
    }

    pub(super) fn contents(wire_type: WireType, bytes: &'b [u8]) -> Self {
        Self { wire_type, bits: 0, bytes }
    }

    /// Reads a value without a tag. The start and the end of a group have none.
    pub(super) fn read(wire_type: WireType, input: &mut &'b [u8]) -> Result<Self> {
        let size = match wire_type {
            WireType::Varint => return Ok(Self::number(wire_type, read_varint(input)?)),
            WireType::LengthDelimited => {
                let length = usize::try_from(read_varint(input)?).map_err(|_| truncated())?;
                return Ok(Self::contents(wire_type, input.split_off(..length).ok_or_else(truncated)?));
            }
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        let mut bits = [0; 8];
        bits[..size].copy_from_slice(input.split_off(..size).ok_or_else(truncated)?);
        Ok(Self::number(wire_type, u64::from_le_bytes(bits)))
    }

    pub(super) fn is_default(self) -> bool {
        self.bits == 0 && self.bytes.is_empty()
    }

    pub(super) fn write_untagged(self, out: &mut Vec<u8>) {
        match self.wire_type {
            WireType::Varint => encode_varint(self.bits, out),
            WireType::ThirtyTwoBit => out.extend((self.bits as u32).to_le_bytes()),
            WireType::SixtyFourBit => out.extend(self.bits.to_le_bytes()),
            WireType::LengthDelimited => encode_varint(self.bytes.len() as u64, out),
            WireType::StartGroup | WireType::EndGroup => {}
        }
        out.extend_from_slice(self.bytes);
    }

    pub(super) fn write(self, number: u32, out: &mut Vec<u8>) {
        encode_key(number, self.wire_type, out);
        self.write_untagged(out);
        if self.wire_type == WireType::StartGroup {
            encode_key(number, WireType::EndGroup, out);
        }
    }
}

pub(super) fn write_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    Raw::contents(WireType::LengthDelimited, bytes).write(number, out);
}

pub(super) fn write_integer(number: u32, value: i64, out: &mut Vec<u8>) {
    Raw::number(WireType::Varint, value as u64).write(number, out);
}

pub(super) fn read_varint(input: &mut &[u8]) -> Result<u64> {
    decode_varint(input).map_err(|_| SchemaError::record("a varint is truncated or too long"))
}

fn read_tag(input: &mut &[u8]) -> Result<(u32, WireType)> {
    decode_key(input).map_err(|_| SchemaError::record("a field tag is invalid or truncated"))
}

/// Reads the number and the value of the next field.
pub(super) fn read_field<'b>(input: &mut &'b [u8]) -> Result<(u32, Raw<'b>)> {
    let (number, wire_type) = read_tag(input)?;
    let value = match wire_type {
        WireType::StartGroup => Raw::contents(wire_type, read_group(number, input, 0)?),
        WireType::EndGroup => return Err(SchemaError::record("a group ends that has not started")),
        _ => Raw::read(wire_type, input)?,
    };
    Ok((number, value))
}

fn read_group<'b>(number: u32, input: &mut &'b [u8], depth: usize) -> Result<&'b [u8]> {
    if depth == MAX_RECORD_DEPTH {
        return Err(SchemaError::Record(too_deep(MAX_RECORD_DEPTH)));
    }
    let start = *input;
    loop {
        let length = start.len() - input.len();
        match read_tag(input)? {
            (end, WireType::EndGroup) if end == number => return Ok(&start[..length]),
            (_, WireType::EndGroup) => return Err(SchemaError::record("a group ends with another number")),
            (inner, WireType::StartGroup) => _ = read_group(inner, input, depth + 1)?,
            (_, wire_type) => _ = Raw::read(wire_type, input)?,
        }
    }
}
