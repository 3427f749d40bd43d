//! One enum for the records of the metadata log and one for those of the remote log metadata topic. A record value is
//! framed as: uvarint 1, uvarint record type, uvarint version, body.

use crate::error::{DecodeError, EncodeError};
use crate::message::Message;
use crate::reader::Reader;
use crate::writer::Writer;
use crate::{framing, messages};

macro_rules! records {
    ($(#[$doc:meta])* $enum:ident $($variant:ident $record:ident $($lt:lifetime)?;)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        pub enum $enum<'a> {
            $(
                #[doc = concat!("A ", stringify!($record), ".")]
                $variant(messages::$record $(<$lt>)?),
            )*
        }

        impl<'a> $enum<'a> {
            /// The record type, the `apiKey` of the definition.
            pub fn record_type(&self) -> i16 {
                match self {
                    $(Self::$variant(_) => messages::$record::API_KEY.expect("every record has a type"),)*
                }
            }

            /// Kafka's name of the record.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => messages::$record::NAME,)*
                }
            }

            /// Newest version of the record.
            pub fn max_version(&self) -> i16 {
                match self {
                    $(Self::$variant(_) => messages::$record::MAX_VERSION,)*
                }
            }

            /// Decodes the body of a record of this type.
            ///
            /// # Errors
            /// [`DecodeError::UnknownRecordType`], or any decoding error.
            pub fn decode_body(record_type: i16, r: &mut Reader<'a>, version: i16) -> Result<Self, DecodeError> {
                match record_type {
                    $(t if messages::$record::API_KEY == Some(t) => Ok(Self::$variant(Message::decode(r, version)?)),)*
                    t => Err(DecodeError::UnknownRecordType(u32::from(t.cast_unsigned()))),
                }
            }

            /// Appends the body only.
            ///
            /// # Errors
            /// When the record cannot be encoded in this version.
            pub fn encode_body(&self, w: &mut Writer, version: i16) -> Result<(), EncodeError> {
                match self {
                    $(Self::$variant(record) => record.encode(w, version),)*
                }
            }

            /// Decodes a framed record value. Returns the record and its version.
            ///
            /// # Errors
            /// A frame version other than 1, an unknown type or version, a malformed body, or trailing bytes.
            pub fn decode_framed(bytes: &'a [u8]) -> Result<(Self, i16), DecodeError> {
                let mut r = Reader::new(bytes);
                let (record_type, version) = framing::decode_record_frame(&mut r)?;
                let record = Self::decode_body(record_type, &mut r, version)?;
                r.finish()?;
                Ok((record, version))
            }

            /// Appends frame and body.
            ///
            /// # Errors
            /// When the record cannot be encoded in this version.
            pub fn encode_framed(&self, w: &mut Writer, version: i16) -> Result<(), EncodeError> {
                framing::encode_record_frame(w, self.record_type(), version);
                self.encode_body(w, version)
            }

            /// The record as JSON, under Kafka's names.
            #[cfg(feature = "json")]
            pub fn to_json(&self, version: i16) -> serde_json::Value {
                match self {
                    $(Self::$variant(record) => crate::json::ToJson::to_json(record, version),)*
                }
            }
        }

        $(
            impl<'a> From<messages::$record $(<$lt>)?> for $enum<'a> {
                fn from(record: messages::$record $(<$lt>)?) -> Self {
                    Self::$variant(record)
                }
            }
        )*
    };
}

include!(concat!(env!("OUT_DIR"), "/metadata_record.rs"));
