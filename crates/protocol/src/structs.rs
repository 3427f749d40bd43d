//! A struct array that can be encoded once and reused in many messages.

use std::ops::Deref;
use std::sync::Arc;

use crate::error::EncodeError;
use crate::message::{Message, Wire};
use crate::messages::MetadataResponse;
use crate::messages::metadata_response::MetadataResponsePartition;
use crate::writer::Writer;

/// An array of structs. It derefs to its items, or to an empty slice when pre-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Structs<T> {
    /// The items. Decoding always returns this variant.
    Items(Vec<T>),
    /// The array with its length prefix, encoded for one message version.
    Encoded(Arc<[u8]>),
}

impl<T> Default for Structs<T> {
    fn default() -> Self {
        Self::Items(Vec::new())
    }
}

impl<T> Deref for Structs<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::Items(items) => items,
            Self::Encoded(_) => &[],
        }
    }
}

impl<T> Structs<T> {
    pub(crate) fn write<'a>(&self, w: &mut Writer, flexible: bool, version: i16) -> Result<(), EncodeError>
    where
        T: Wire<'a>,
    {
        match self {
            Self::Items(items) => w.structs(flexible, items, version),
            Self::Encoded(bytes) => {
                w.buf.extend_from_slice(bytes);
                Ok(())
            }
        }
    }
}

impl Structs<MetadataResponsePartition<'_>> {
    /// Encodes the array. The result is valid only in responses of `version`.
    ///
    /// # Errors
    /// When the version cannot represent an item.
    pub fn encode(&self, version: i16) -> Result<Arc<[u8]>, EncodeError> {
        let mut writer = Writer::new();
        self.write(&mut writer, version >= MetadataResponse::FLEXIBLE_FROM, version)?;
        Ok(writer.buf.into())
    }
}
