//! Describing and updating the cluster's feature levels.

use milena_protocol::messages::api_versions_response::SupportedFeatureKey;
use milena_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};

use super::cluster::api_versions_request;
use super::{Admin, Outcomes};
use crate::call::Target;
use crate::error::{Error, check};

/// The controller's timeout for an update, in milliseconds.
const TIMEOUT: i32 = 60_000;

/// Features of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Features {
    /// The finalized features epoch: the metadata log offset of the last change. `None` if unknown.
    pub epoch: Option<i64>,
    /// The features, sorted by name.
    pub features: Vec<Feature>,
}

/// A feature, with the levels that a broker supports and the cluster's finalized level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Feature {
    /// The feature name.
    pub name: String,
    /// The lowest level that the broker supports.
    pub supported_min: i16,
    /// The highest level that the broker supports.
    pub supported_max: i16,
    /// The finalized level, or 0 if the feature is disabled.
    pub finalized: i16,
}

/// The permitted direction of a feature update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeType {
    /// Raises the level.
    Upgrade,
    /// Lowers the level, provided that no metadata is lost.
    SafeDowngrade,
    /// Lowers the level even if metadata is lost.
    UnsafeDowngrade,
}

/// A requested change to a feature's level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureUpdate {
    /// The feature's name.
    pub name: String,
    /// The new level. 0 disables the feature.
    pub level: i16,
    /// The permitted direction of the change.
    pub kind: UpgradeType,
}

impl Admin {
    /// Describes the features that a broker supports, with their finalized levels.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn describe_features(&self) -> Result<Features, Error> {
        self.describe_features_of(None).await
    }

    /// Like [`describe_features`](Self::describe_features), but queries `broker` if given.
    ///
    /// # Errors
    /// When the broker does not respond.
    pub async fn describe_features_of(&self, broker: Option<i32>) -> Result<Features, Error> {
        let request = api_versions_request();
        let read = self.client.call(broker.map_or(Target::Any, Target::Broker), &request).read(|response| {
            check(response.error_code, None)?;
            let finalized = |name: &str| {
                let mut levels = response.finalized_features.iter();
                levels.find(|feature| feature.name == name).map_or(0, |feature| feature.max_version_level)
            };
            let feature = |feature: &SupportedFeatureKey<'_>| Feature {
                name: feature.name.to_string(),
                supported_min: feature.min_version,
                supported_max: feature.max_version,
                finalized: finalized(&feature.name),
            };
            let mut features: Vec<Feature> = response.supported_features.iter().map(feature).collect();
            features.sort_by(|one, other| one.name.cmp(&other.name));
            let epoch = response.finalized_features_epoch;
            Ok(Features { epoch: (epoch >= 0).then_some(epoch), features })
        });
        read.await
    }

    /// Updates feature levels atomically. With `validate_only`, only validates the updates.
    ///
    /// # Errors
    /// When the controller does not respond.
    pub async fn update_features(
        &self,
        updates: &[FeatureUpdate],
        validate_only: bool,
    ) -> Result<Outcomes<String, ()>, Error> {
        let update = |update: &FeatureUpdate| FeatureUpdateKey {
            feature: update.name.clone().into(),
            max_version_level: update.level,
            allow_downgrade: false,
            upgrade_type: match update.kind {
                UpgradeType::Upgrade => 1,
                UpgradeType::SafeDowngrade => 2,
                UpgradeType::UnsafeDowngrade => 3,
            },
        };
        let request = UpdateFeaturesRequest {
            timeout_ms: TIMEOUT,
            feature_updates: updates.iter().map(update).collect(),
            validate_only,
        };
        let read = self.client.call(Target::Controller, &request).versions(1..).read(|response| {
            let top_level = check(response.error_code, response.error_message.as_deref());
            match top_level {
                Err(error) if error.is_retriable() => return Err(error),
                _ => {}
            }
            let outcome = |update: &FeatureUpdate| {
                let mut per_feature = response.results.iter();
                let per_feature = per_feature.find(|result| result.feature == update.name);
                let per_feature =
                    per_feature.map_or(Ok(()), |result| check(result.error_code, result.error_message.as_deref()));
                (update.name.clone(), top_level.clone().and(per_feature))
            };
            Ok(updates.iter().map(outcome).collect())
        });
        read.await
    }
}
