//! Formats keys and values with Kafka's built-in decoders, or as records of its internal topics.

use anyhow::{Context, Result, bail};
use milena_cli::java_text;
use milena_config::secrets::HIDDEN;
use milena_metadata::ConfigResourceType;
use milena_operations::coordinator_records::{Decoded, Undecodable, decode_with_members};
use milena_protocol::coordinator_record::Coordinator;
use milena_protocol::{DecodeError, MetadataRecord};
use serde_json::{Value, json};

use super::records::FormattedRecord;
use super::remote;
use crate::secrets::redact_config;

/// The Java package of Kafka's decoders.
const PACKAGE: &str = "org.apache.kafka.tools.api.";

/// The flags that choose a decoder.
#[derive(clap::Args)]
#[group(skip)]
pub(super) struct Arguments {
    /// Decodes records of __cluster_metadata
    #[arg(long)]
    cluster_metadata_decoder: bool,
    /// Decodes records of __consumer_offsets
    #[arg(long)]
    offsets_decoder: bool,
    /// Decodes records of __transaction_state
    #[arg(long)]
    transaction_log_decoder: bool,
    /// Decodes records of __share_group_state
    #[arg(long)]
    share_group_state_decoder: bool,
    /// Decodes records of __remote_log_metadata
    #[arg(long)]
    remote_log_metadata_decoder: bool,
    /// Key decoder: StringDecoder, IntegerDecoder, LongDecoder or DefaultDecoder (hex); the package is optional
    #[arg(long, value_name = "CLASS", num_args = 0..=1, default_missing_value = "StringDecoder")]
    key_decoder_class: Option<String>,
    /// Value decoder; same choices as --key-decoder-class
    #[arg(long, value_name = "CLASS", num_args = 0..=1, default_missing_value = "StringDecoder")]
    value_decoder_class: Option<String>,
    /// Prints the passwords, SCRAM keys and mirrors' logins in the records of __cluster_metadata
    #[arg(long)]
    show_secrets: bool,
}

impl Arguments {
    /// Whether any decoder flag is set.
    pub(super) fn is_set(&self) -> bool {
        self.topic().is_some() || self.key_decoder_class.is_some() || self.value_decoder_class.is_some()
    }

    fn topic(&self) -> Option<Parser> {
        let flags = [
            (self.offsets_decoder, Parser::Coordinator(Coordinator::Group)),
            (self.transaction_log_decoder, Parser::Coordinator(Coordinator::Transaction)),
            (self.cluster_metadata_decoder, Parser::ClusterMetadata { shows_secrets: self.show_secrets }),
            (self.remote_log_metadata_decoder, Parser::RemoteLogMetadata),
            (self.share_group_state_decoder, Parser::Coordinator(Coordinator::Share)),
        ];
        flags.into_iter().find_map(|(given, parser)| given.then_some(parser))
    }

    /// The parser that the flags select.
    pub(super) fn parser(&self) -> Result<Parser> {
        if let Some(parser) = self.topic() {
            return Ok(parser);
        }
        let value = Decoder::named(self.value_decoder_class.as_deref())?;
        let key = Decoder::named(self.key_decoder_class.as_deref())?;
        Ok(Parser::Plain { key, value, shows_secrets: self.show_secrets })
    }
}

/// Decodes a key or a value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Decoder {
    Text,
    Int,
    Long,
    Bytes,
}

impl Decoder {
    fn named(class: Option<&str>) -> Result<Decoder> {
        match class.map(|class| class.strip_prefix(PACKAGE).unwrap_or(class)) {
            None | Some("StringDecoder") => Ok(Decoder::Text),
            Some("IntegerDecoder") => Ok(Decoder::Int),
            Some("LongDecoder") => Ok(Decoder::Long),
            Some("DefaultDecoder") => Ok(Decoder::Bytes),
            Some(other) => bail!("Failed to load decoder class: {other} not found"),
        }
    }

    fn text(self, bytes: &[u8]) -> Result<String> {
        let short = || format!("{} bytes are too few for a number", bytes.len());
        Ok(match self {
            Decoder::Text => String::from_utf8_lossy(bytes).into_owned(),
            Decoder::Int => i32::from_be_bytes(*bytes.first_chunk().with_context(short)?).to_string(),
            Decoder::Long => i64::from_be_bytes(*bytes.first_chunk().with_context(short)?).to_string(),
            Decoder::Bytes => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        })
    }
}

/// Formats the key and value of a record.
#[derive(Debug, Clone, Copy)]
pub(super) enum Parser {
    Plain { key: Decoder, value: Decoder, shows_secrets: bool },
    Coordinator(Coordinator),
    ClusterMetadata { shows_secrets: bool },
    RemoteLogMetadata,
}

impl Parser {
    /// Formats the key and value of the record at `offset`.
    ///
    /// # Errors
    /// As in Kafka's tool: too few bytes for a number, or a coordinator record without a key.
    pub(super) fn parse(&self, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Result<FormattedRecord> {
        match self {
            // Only its content identifies a metadata record, because the file may be a copy.
            Parser::Plain { shows_secrets: false, .. } if key.is_none() && value.is_some_and(has_secrets) => {
                Ok((None, Some(HIDDEN.to_owned())))
            }
            Parser::Plain { key: k, value: v, .. } => {
                Ok((key.map(|key| k.text(key)).transpose()?, value.map(|value| v.text(value)).transpose()?))
            }
            Parser::Coordinator(coordinator) => {
                let Some(key) = key else {
                    bail!(
                        "Failed to decode message at offset {offset} using the specified decoder (message had a missing key)"
                    )
                };
                Ok(coordinator_text(*coordinator, offset, key, value))
            }
            Parser::ClusterMetadata { shows_secrets } => {
                let text = metadata(value.unwrap_or_default(), *shows_secrets);
                Ok((None, Some(text.unwrap_or_else(|error| format!("Error at {offset}, skipping. {error}")))))
            }
            Parser::RemoteLogMetadata => {
                let text = remote::text(value.unwrap_or_default());
                Ok((None, Some(text.unwrap_or_else(|error| format!("Error at offset {offset}, skipping. {error}")))))
            }
        }
    }
}

fn metadata(value: &[u8], shows_secrets: bool) -> Result<String, DecodeError> {
    let (record, version) = MetadataRecord::decode_framed(value)?;
    let mut data = record.to_json(version);
    if !shows_secrets {
        for (field, redacted) in secret_fields(&record) {
            data[field] = redacted;
        }
    }
    Ok(java_text::json(&json!({"type": constant_name(record.name()), "version": version, "data": data})))
}

fn has_secrets(value: &[u8]) -> bool {
    MetadataRecord::decode_framed(value).is_ok_and(|(record, _)| !secret_fields(&record).is_empty())
}

/// The JSON fields of a record that have a secret, each with its replacement.
fn secret_fields(record: &MetadataRecord<'_>) -> Vec<(&'static str, Value)> {
    match record {
        MetadataRecord::Config(config) => {
            let value = config.value.as_deref().unwrap_or_default();
            let redacted = redact_config(ConfigResourceType(config.resource_type), &config.name, value);
            if value.is_empty() || redacted == value { Vec::new() } else { vec![("value", redacted.into())] }
        }
        MetadataRecord::UserScramCredential(_) => {
            ["salt", "storedKey", "serverKey"].map(|field| (field, HIDDEN.into())).into()
        }
        _ => Vec::new(),
    }
}

/// `FeatureLevelRecord` is `FEATURE_LEVEL_RECORD`.
fn constant_name(name: &str) -> String {
    let mut out = String::new();
    for (at, char) in name.char_indices() {
        if char.is_ascii_uppercase() && at > 0 {
            out.push('_');
        }
        out.push(char.to_ascii_uppercase());
    }
    out
}

fn coordinator_text(coordinator: Coordinator, offset: i64, key: &[u8], value: Option<&[u8]>) -> FormattedRecord {
    let Decoded { record_type, key, value } = match decode_with_members(coordinator, key, value) {
        Ok(decoded) => decoded,
        Err(Undecodable::Type(record_type)) => {
            return (Some(format!("Unknown record type {record_type} at offset {offset}, skipping.")), None);
        }
        Err(Undecodable::Key(reason) | Undecodable::Value(reason)) => {
            return (Some(format!("Error at offset {offset}, skipping. {reason}")), None);
        }
    };
    let key = java_text::json(&json!({"type": record_type.to_string(), "data": key}));
    let Some((version, data)) = value else { return (Some(key), Some("<DELETE>".to_owned())) };
    (Some(key), Some(java_text::json(&json!({"version": version.to_string(), "data": data}))))
}

#[cfg(test)]
mod tests {
    use milena_config::mirror::Mirror;
    use milena_protocol::Writer;
    use milena_protocol::messages::ConfigRecord;

    use super::*;

    #[test]
    fn keyless_and_unknown_records_are_reported_as_in_kafka() {
        let offsets = Parser::Coordinator(Coordinator::Group);
        assert!(offsets.parse(7, None, None).is_err());
        let text = |key: &[u8]| offsets.parse(7, Some(key), None).unwrap();
        assert_eq!(text(&[0, 99]), (Some("Unknown record type 99 at offset 7, skipping.".to_owned()), None));
        let truncated = "Error at offset 7, skipping. Could not read version from key's buffer.";
        assert_eq!(text(&[0]), (Some(truncated.to_owned()), None));
        let deleted = (Some(r#"{"type":"2","data":{"group":"g"}}"#.to_owned()), Some("<DELETE>".to_owned()));
        assert_eq!(text(&[0, 2, 0, 1, b'g']), deleted);
    }

    #[test]
    fn a_mirrors_secret_is_hidden() {
        for (setting, is_shown) in [("client.sasl.jaas.config", false), ("bootstrap.servers", true)] {
            let name = Mirror::key("old", setting).into();
            let record = ConfigRecord {
                resource_type: ConfigResourceType::BROKER.0,
                name,
                value: Some("hunter2".into()),
                ..Default::default()
            };
            let mut value = Writer::new();
            MetadataRecord::from(record).encode_framed(&mut value, 0).unwrap();
            assert_eq!(metadata(&value.into_bytes(), false).unwrap().contains("hunter2"), is_shown);
        }
    }

    #[test]
    fn decoders_are_found_by_class_name_with_or_without_the_package() {
        let decoder = Decoder::named(Some("org.apache.kafka.tools.api.LongDecoder")).unwrap();
        assert_eq!(decoder.text(&[0, 0, 0, 0, 0, 0, 1, 0]).unwrap(), "256");
        assert!(decoder.text(&[0; 7]).is_err());
        assert_eq!(Decoder::named(Some("IntegerDecoder")).unwrap().text(&[0xff; 4]).unwrap(), "-1");
        assert!(Decoder::named(Some("FloatDecoder")).is_err());
    }
}
