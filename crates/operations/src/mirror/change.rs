//! Sends changes of a mirror to the controller.

use std::collections::BTreeMap;

use milena_client::{Admin, Target, check};
use milena_config::mirror::TOPIC_KEY;
use milena_protocol::Uuid;
use milena_protocol::messages::incremental_alter_configs_request::{
    IncrementalAlterConfigsRequest, MirrorChange, MirrorSetting, TopicChange,
};

use super::{MirrorError, Report};

/// Settings by [`key`](super::key). `None` removes one.
pub type Settings = BTreeMap<String, Option<String>>;

/// Changes the settings of a mirror.
pub async fn alter(target: &Admin, name: &str, settings: &Settings, validate_only: bool) -> Result<(), MirrorError> {
    send(target, of_settings(name, settings), validate_only).await.map(drop)
}

/// Deletes a mirror whose topics are all promoted. They stay.
pub async fn delete(target: &Admin, name: &str, validate_only: bool) -> Result<(), MirrorError> {
    let change = MirrorChange { name: name.into(), is_deleted: true, ..Default::default() };
    send(target, change, validate_only).await.map(drop)
}

pub(super) fn of_settings<'a>(name: &'a str, settings: &'a Settings) -> MirrorChange<'a> {
    let settings =
        settings.iter().map(|(name, value)| MirrorSetting { name: name.into(), value: value.as_ref().map(Into::into) });
    MirrorChange { name: name.into(), settings: settings.collect(), ..Default::default() }
}

/// A transition that applies only if the topic still is as in `report`.
pub(super) fn transition<'a>(report: &'a Report, name: &'a str, topic_id: Uuid, state: &'a str) -> TopicChange<'a> {
    let expected = report.topics.get(name).and_then(|topic| topic.keys.get(TOPIC_KEY)).map(Into::into);
    TopicChange { name: name.into(), topic_id, expected, state: Some(state.into()), ..Default::default() }
}

/// Returns the offset up to which a broker must apply the metadata to have the change.
pub(super) async fn send(target: &Admin, change: MirrorChange<'_>, validate_only: bool) -> Result<i64, MirrorError> {
    let request = IncrementalAlterConfigsRequest { resources: Vec::new(), validate_only, mirror: Some(change) };
    let read = target.client().call(Target::Controller, &request).versions(1..).read(|response| {
        let Some(result) = response.mirror else { return Ok(None) };
        check(result.error_code, result.error_message.as_deref())?;
        Ok(Some(result.metadata_end_offset))
    });
    read.await?.ok_or(MirrorError::Unsupported)
}
