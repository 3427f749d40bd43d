//! Rules for config records: the value size limit, and clearing eligible leader replicas (ELR).

use std::borrow::Cow;

use milena_metadata::{ConfigResourceType, Features};
use milena_protocol::messages::ClearElrRecord;
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_types::min_isr;

use crate::error::ApiError;

/// Maximum length of a config value, in bytes.
pub(crate) const MAX_VALUE_LENGTH: usize = 32_767;

/// The error for a value longer than [`MAX_VALUE_LENGTH`].
pub(crate) fn value_too_long() -> ApiError {
    let message = format!(
        "The configuration value cannot be added because it exceeds the maximum value size of {MAX_VALUE_LENGTH} bytes."
    );
    ApiError::new(ErrorCode::INVALID_CONFIG, message)
}

/// Returns the `ClearElrRecord`s that must follow `configs`, because changing `min.insync.replicas` invalidates the
/// ELR.
pub(crate) fn clear_elr_records(
    features: &Features,
    configs: &[MetadataRecord<'static>],
) -> Vec<MetadataRecord<'static>> {
    if !features.elr_enabled() {
        return Vec::new();
    }

    let clear = |record: &MetadataRecord<'static>| match record {
        MetadataRecord::Config(config) if config.name == min_isr::KEY => {
            let of_topic = config.resource_type == ConfigResourceType::TOPIC.0;
            let topic_name = if of_topic { config.resource_name.clone() } else { Cow::Borrowed("") };
            Some(ClearElrRecord { topic_name }.into())
        }
        _ => None,
    };
    configs.iter().filter_map(clear).collect()
}
