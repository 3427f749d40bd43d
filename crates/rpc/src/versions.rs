//! The API versions that a node supports, and the choice of a version for a request.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use milena_protocol::messages::ApiVersionsResponse;
use milena_protocol::{ApiKey, api_info};

use crate::error::RpcError;

/// The API versions and features that a node reported during the handshake.
#[derive(Debug, Clone, Default)]
pub struct NodeApiVersions {
    apis: BTreeMap<ApiKey, RangeInclusive<i16>>,
    /// The finalized feature levels.
    finalized: BTreeMap<String, i16>,
}

impl NodeApiVersions {
    pub(crate) fn new(response: &ApiVersionsResponse<'_>) -> Self {
        let (apis, features) = (response.api_keys.iter(), response.finalized_features.iter());
        Self {
            apis: apis.map(|api| (ApiKey(api.api_key), api.min_version..=api.max_version)).collect(),
            finalized: features.map(|feature| (feature.name.to_string(), feature.max_version_level)).collect(),
        }
    }

    /// Hides the versions of an API above `max`.
    pub(crate) fn limit(&mut self, api: ApiKey, max: i16) {
        if let Some(versions) = self.apis.get_mut(&api) {
            *versions = *versions.start()..=max.min(*versions.end());
        }
    }

    /// The version ranges that the node advertises, sorted by API key.
    pub fn iter(&self) -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)> {
        self.apis.iter().map(|(key, versions)| (*key, versions.clone()))
    }

    /// The finalized level of a feature, such as `transaction.version`, or 0 if there is none.
    pub fn feature(&self, name: &str) -> i16 {
        self.finalized.get(name).copied().unwrap_or(0)
    }

    /// The highest stable version of an API within `required` that both sides support.
    ///
    /// # Errors
    /// [`RpcError::UnsupportedVersion`] when there is none.
    pub fn highest(&self, api: ApiKey, required: &RangeInclusive<i16>) -> Result<i16, RpcError> {
        let supported = self.apis.get(&api);
        let local = api_info(api).map(|info| (info.min, info.stable_max()));
        let common = supported.zip(local).and_then(|(supported, (min, max))| {
            let version = (*supported.end()).min(max).min(*required.end());
            (version >= min && version >= *supported.start() && version >= *required.start()).then_some(version)
        });
        common.ok_or_else(|| RpcError::UnsupportedVersion {
            api,
            required: required.clone(),
            supported: supported.cloned(),
        })
    }
}
