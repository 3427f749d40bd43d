//! UpdateFeatures: upgrades or downgrades feature levels. A request is applied entirely or not at all.

use std::borrow::Cow;
use std::collections::BTreeMap;

use milena_metadata::{
    ConfigResource, ConfigResourceType, ELR_VERSION, FeatureError, KRAFT_VERSION, METADATA_VERSION, MetadataVersion,
    VersionRange, feature,
};
use milena_protocol::ErrorCode;
use milena_protocol::messages::update_features_response::UpdatableFeatureResult;
use milena_protocol::messages::{ConfigRecord, FeatureLevelRecord, UpdateFeaturesRequest, UpdateFeaturesResponse};
use milena_types::min_isr;

use crate::error::{ApiError, truncated};
use crate::view::{Records, View};

/// The request's `UpgradeType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UpgradeType {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
}

/// The requested level and upgrade type per feature. The type is `None` if unknown.
type Updates<'a> = BTreeMap<&'a str, (i16, Option<UpgradeType>)>;

/// Handles an UpdateFeatures request of `version`. A returned `kraft.version` record is not written to the metadata
/// log. It stands for the quorum's control records.
pub(crate) fn update_features<'a>(
    view: View<'_>,
    request: &UpdateFeaturesRequest<'a>,
    version: i16,
) -> (Records, UpdateFeaturesResponse<'a>) {
    // If a feature is listed twice, the last entry wins.
    let updates = request.feature_updates.iter().map(|update| {
        let kind = match update.upgrade_type {
            1 => Some(UpgradeType::Upgrade),
            2 => Some(UpgradeType::SafeDowngrade),
            3 => Some(UpgradeType::UnsafeDowngrade),
            _ => None,
        };
        (&*update.feature, (update.max_version_level, kind))
    });

    let records = match decide(view, &updates.collect::<BTreeMap<_, _>>()) {
        Ok(_) if request.validate_only => Records::new(),
        Ok(records) => records,
        Err(error) => return (Records::new(), reject(error)),
    };

    // From version 2 on, the response has no result for each feature.
    let reported = request.feature_updates.iter().filter(|_| version <= 1);
    let results = reported.map(|update| UpdatableFeatureResult {
        feature: update.feature.clone(),
        error_message: Some("NONE".into()),
        ..Default::default()
    });
    (records, UpdateFeaturesResponse { results: results.collect(), error_message: None, ..Default::default() })
}

/// Builds an error response.
fn reject(error: ApiError) -> UpdateFeaturesResponse<'static> {
    let why = error.message.as_deref().unwrap_or(error.code.text());
    let message = format!("The update failed for all features since the following feature had an error: {why}");
    let ApiError { code, message } = ApiError::new(error.code, message);
    UpdateFeaturesResponse { error_code: code.0, error_message: message, ..Default::default() }
}

fn decide(view: View<'_>, updates: &Updates<'_>) -> Result<Records, ApiError> {
    let enables_elr = updates.get(ELR_VERSION).is_some_and(|(level, _)| *level > 0);
    let mut records = if enables_elr { min_insync_replicas(view) } else { Records::new() };
    for (name, (level, kind)) in updates {
        records.extend(update(view, updates, name, *level, *kind)?);
    }
    Ok(records)
}

/// Validates one feature's new level and returns its record, if one is needed.
fn update(
    view: View<'_>,
    updates: &Updates<'_>,
    name: &str,
    level: i16,
    kind: Option<UpgradeType>,
) -> Result<Option<milena_protocol::MetadataRecord<'static>>, ApiError> {
    let invalid = |why: &str| {
        let message = format!("Invalid update version {level} for feature {}. {why}", truncated(name));
        Err(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message))
    };

    let Some(kind) = kind else { return invalid("The controller does not support the given upgrade type.") };
    if level < 0 {
        return invalid("A feature version cannot be less than 0.");
    }
    if let Some(why) = not_supported(view, name, level) {
        return invalid(&why);
    }

    let is_kraft = name == KRAFT_VERSION;
    let current = if is_kraft { view.kraft_version } else { view.image.features().level(name) };
    if level < current && kind == UpgradeType::Upgrade && !is_kraft {
        return invalid(
            "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.",
        );
    }
    if level > current && kind != UpgradeType::Upgrade {
        return invalid("Can't downgrade to a newer version.");
    }

    match name {
        METADATA_VERSION => check_metadata_version(view, level, kind)?,
        KRAFT_VERSION if level < current => return invalid("Can't downgrade the version of this feature."),
        KRAFT_VERSION if level == current => return Ok(None),
        KRAFT_VERSION => {}
        _ => {
            // Level 0 of an unknown feature passes the range checks above.
            let Some(found) = feature(name) else { return invalid(&format!("Feature {} not found.", truncated(name))) };

            // The same request may raise the metadata version that this level depends on.
            let version = updates.get(METADATA_VERSION).map(|(level, _)| *level);
            let version = version.unwrap_or(view.image.features().level(METADATA_VERSION));
            if let Some(needed) = found.dependency(level).filter(|needed| needed.level() > version) {
                let name = name.to_owned();
                return invalid(&FeatureError::Dependency { name, level, needed: needed.level() }.to_string());
            }
        }
    }

    Ok(Some(FeatureLevelRecord { name: Cow::Owned(name.to_owned()), feature_level: level }.into()))
}

/// Returns a message naming the first node that does not support this feature level.
fn not_supported(view: View<'_>, name: &str, level: i16) -> Option<String> {
    const DISABLED: VersionRange = VersionRange { min: 0, max: 0 };
    let check = |node: String, range: Option<VersionRange>| {
        let VersionRange { min, max } = range.unwrap_or(DISABLED);
        let why = match (min, max) {
            _ if (min..=max).contains(&level) => return None,
            (_, 0) => "does not support this feature.".to_owned(),
            (min, max) if min == max => format!("only supports versions {min}"),
            (min, max) => format!("only supports versions {min}-{max}"),
        };
        Some(format!("{node} {why}"))
    };

    let own = view.config.node_id();
    let local = feature(name).map(|feature| VersionRange { min: feature.min, max: feature.max });
    if let Some(why) = check(format!("Local controller {own}"), local) {
        return Some(why);
    }

    let cluster = view.image.cluster();
    let mut brokers = cluster.brokers();
    if let Some(why) = brokers.find_map(|it| check(format!("Broker {}", it.id), it.features.get(name).copied())) {
        return Some(why);
    }

    if !view.image.features().metadata_version().supports_controller_registration() {
        return None;
    }
    let mut others = cluster.controllers().filter(|controller| controller.id != own);
    if let Some(why) = others.find_map(|it| check(format!("Controller {}", it.id), it.features.get(name).copied())) {
        return Some(why);
    }

    let unregistered = view.voters.iter().copied().find(|id| *id != own && cluster.controller(*id).is_none());
    unregistered.map(|id| format!("controller {id} has not registered, and may not support this feature"))
}

fn check_metadata_version(view: View<'_>, level: i16, kind: UpgradeType) -> Result<(), ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message));
    let Ok(requested) = MetadataVersion::from_level(level) else {
        let (min, max) = (MetadataVersion::MINIMUM.level(), MetadataVersion::LATEST.level());
        return invalid(format!("Invalid metadata.version {level}. Valid versions are from {min} to {max}."));
    };

    let current = view.image.features().metadata_version();
    if !current.has_more_records_than(requested) {
        return Ok(());
    }

    let why = match kind {
        UpgradeType::UnsafeDowngrade => "Unsafe metadata downgrade is not supported in this version.",
        _ => "Refusing to perform the requested downgrade because it might delete metadata information.",
    };
    invalid(format!("Unsupported metadata.version downgrade from {} to {level}. {why}", current.level()))
}

/// With ELR, `min.insync.replicas` is set for the cluster, not per broker. Returns the records that ensure this.
fn min_insync_replicas(view: View<'_>) -> Records {
    let configs = view.image.configs();
    let record = |broker: String, value: Option<String>| {
        let record = ConfigRecord {
            resource_type: ConfigResourceType::BROKER.0,
            resource_name: broker.into(),
            name: min_isr::KEY.into(),
            value: value.map(Into::into),
        };
        record.into()
    };

    let mut records = Records::new();
    if configs.value(&ConfigResource::default_broker(), min_isr::KEY).is_none() {
        records.push(record(String::new(), Some(view.config.min_insync_replicas().to_string())));
    }

    for (resource, values) in view.work.scan(configs.iter()) {
        let is_one_broker = resource.kind == ConfigResourceType::BROKER && !resource.name.is_empty();
        if is_one_broker && values.contains_key(min_isr::KEY) {
            records.push(record(resource.name.clone(), None));
        }
    }
    records
}

#[cfg(test)]
mod tests;
