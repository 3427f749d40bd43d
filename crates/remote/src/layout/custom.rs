//! The custom metadata of Aiven's plugin: a section of tagged fields.

use std::borrow::Cow;

use milena_protocol::{DecodeError, EncodeError, Reader, Writer};
use milena_records::varint::write_varlong;

/// A value of `custom.metadata.fields.include`, with its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CustomField {
    /// The bytes of all objects.
    RemoteSize = 0,
    /// The key prefix, so that the segment is found after the setting has changed.
    ObjectPrefix = 1,
    /// The key without prefix and suffix.
    ObjectKey = 2,
}

pub(super) fn encode(fields: &[CustomField], size: u64, prefix: &str, key: &str) -> Result<Box<[u8]>, EncodeError> {
    let string = |text| {
        let mut value = Writer::new();
        value.string(true, text).map(|()| value.into_bytes())
    };
    let mut varlong = Vec::new();
    write_varlong(&mut varlong, size.cast_signed());
    let mut values = vec![
        (CustomField::RemoteSize, varlong),
        (CustomField::ObjectPrefix, string(prefix)?),
        (CustomField::ObjectKey, string(key)?),
    ];
    values.retain(|(field, _)| fields.contains(field));
    let mut section = vec![values.len() as u8];
    for (field, value) in values {
        let mut header = Writer::new();
        header.uvarint(field as u32);
        header.uvarint(value.len() as u32);
        section.extend(header.into_bytes());
        section.extend(value);
    }
    Ok(section.into())
}

/// Joins the recorded prefix and key. The arguments stand in for those that are not recorded.
pub(super) fn stem(section: &[u8], prefix: &str, key: &str) -> Result<String, DecodeError> {
    let mut prefix = Cow::Borrowed(prefix);
    let mut key = Cow::Borrowed(key);
    let mut section = Reader::new(section);
    for _ in 0..section.uvarint()? {
        let tag = section.uvarint()?;
        let size = section.uvarint()?;
        let mut value = Reader::new(section.take(size as usize)?);
        if tag == CustomField::ObjectPrefix as u32 {
            prefix = value.string(true)?;
        } else if tag == CustomField::ObjectKey as u32 {
            key = value.string(true)?;
        }
    }
    Ok(format!("{prefix}{key}"))
}
