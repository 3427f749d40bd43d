//! Changes of mirrors and their topics.

use milena_config::mirror::{Mirror, State};
use milena_config::secrets::{HIDDEN, redact};
use milena_metadata::ConfigResourceType;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{CopiedAcl, MirrorChange, TopicChange};
use milena_protocol::messages::incremental_alter_configs_response::MirrorResult;
use serde_json::{Value, json};

use super::{AuditedRequest, MAX_ENTRIES, configs, is_denial};
use crate::names;

pub(super) fn change(
    audited: &AuditedRequest,
    change: &MirrorChange<'_>,
    result: Option<&MirrorResult<'_>>,
    validate_only: bool,
) {
    // A controller without mirrors ignores the change.
    let code = audited.code(result.map_or(ErrorCode::UNSUPPORTED_VERSION.0, |result| result.error_code));
    let code = (!validate_only || is_denial(code)).then_some(code);
    let mirror = ("mirror", &*change.name);
    if let Some(action) = mirror_action(change) {
        audited.record_as(action, mirror, code, &|| json!({"settings": settings(change, code)}));
    }
    if let Some(acls) = &change.acls {
        let details = || json!({"count": acls.len(), "acls": Value::from_iter(acls.iter().take(MAX_ENTRIES).map(acl))});
        audited.record_as("mirror.copy_acls", mirror, code, &details);
    }
    for topic in &change.topics {
        let details = || topic_details(&change.name, topic, code);
        audited.record_as(topic_action(topic), ("topic", &topic.name), code, &details);
    }
}

fn mirror_action(change: &MirrorChange<'_>) -> Option<&'static str> {
    match change {
        MirrorChange { is_deleted: true, .. } => Some("mirror.delete"),
        MirrorChange { is_new: true, .. } => Some("mirror.create"),
        _ => (!change.settings.is_empty()).then_some("mirror.alter"),
    }
}

fn topic_action(topic: &TopicChange<'_>) -> &'static str {
    match topic.state.as_deref().map(State::from_name) {
        Some(Some(State::Frozen)) => "mirror.freeze",
        Some(Some(State::Copying)) => "mirror.rejoin",
        Some(Some(State::Promoting)) => "mirror.promote",
        Some(None) if topic.state.as_deref() == Some("") => "mirror.unfreeze",
        None if !topic.halts.is_empty() => "mirror.halt",
        _ => "mirror.update",
    }
}

/// A value that was not accepted may be a secret under the wrong key.
fn settings(change: &MirrorChange<'_>, code: Option<i16>) -> Value {
    let entries = change.settings.iter().take(MAX_ENTRIES).map(|it| {
        let is_hidden = code != Some(0) || Mirror::is_secret(&it.name);
        (redact(&it.name), it.value.as_deref().map(|value| if is_hidden { HIDDEN.into() } else { redact(value) }))
    });
    entries.collect()
}

fn topic_details(mirror: &str, topic: &TopicChange<'_>, code: Option<i16>) -> Value {
    let cuts = topic.cuts.iter().take(MAX_ENTRIES).map(|it| (it.partition.to_string(), it.offset));
    let halts = topic.halts.iter().take(MAX_ENTRIES).map(|it| (it.partition.to_string(), redact(&it.reason)));
    let mut entries = topic.configs.iter().map(|it| (&*it.name, it.value.as_deref()));
    json!({
        "mirror": (!mirror.is_empty()).then_some(mirror),
        "state": topic.state.as_deref().and_then(State::from_name).map(State::name),
        "forced": topic.is_forced,
        "gap": topic.gap,
        "cuts": Value::from_iter(cuts),
        "halts": Value::from_iter(halts),
        "configs": configs::shown(ConfigResourceType::TOPIC, code, &mut entries),
    })
}

fn acl(acl: &CopiedAcl<'_>) -> Value {
    json!({
        "resource_type": names::resource_type(acl.resource_type),
        "resource": acl.resource_name,
        "pattern_type": names::pattern_type(acl.pattern_type),
        "principal": acl.principal,
        "host": acl.host,
        "operation": names::operation(acl.operation),
        "permission": names::permission(acl.permission_type),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_change_has_its_action() {
        for (is_new, is_deleted, settings, action) in [
            (true, false, 1, Some("mirror.create")),
            (false, false, 1, Some("mirror.alter")),
            (false, true, 0, Some("mirror.delete")),
            (false, false, 0, None),
        ] {
            let settings = vec![Default::default(); settings];
            assert_eq!(mirror_action(&MirrorChange { is_new, is_deleted, settings, ..Default::default() }), action);
        }
        for (state, halts, action) in [
            (Some("frozen"), 0, "mirror.freeze"),
            (Some(""), 0, "mirror.unfreeze"),
            (Some("copying"), 0, "mirror.rejoin"),
            (Some("following"), 0, "mirror.update"),
            (Some("promoting"), 0, "mirror.promote"),
            (Some("promoted"), 0, "mirror.update"),
            (Some("unknown"), 0, "mirror.update"),
            (None, 1, "mirror.halt"),
            (None, 0, "mirror.update"),
        ] {
            let halts = vec![Default::default(); halts];
            assert_eq!(
                topic_action(&TopicChange { state: state.map(Into::into), halts, ..Default::default() }),
                action
            );
        }
    }

    #[test]
    fn a_copied_acl_is_written_with_the_names_of_its_codes() {
        let copied =
            CopiedAcl { resource_type: 3, pattern_type: 4, operation: 8, permission_type: 2, ..Default::default() };
        let shown = acl(&copied);
        let names = ["resource_type", "pattern_type", "operation", "permission"].map(|key| shown[key].clone());
        assert_eq!(names, ["group", "prefixed", "describe", "deny"]);
    }
}
