//! Configs and quotas.

use std::collections::BTreeMap;

use milena_config::definition::{self, ConfigType};
use milena_config::secrets::{HIDDEN, redact};
use milena_metadata::ConfigResourceType;
use milena_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterConfigsRequest, AlterConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use serde_json::{Value, json};

use super::{AuditedRequest, MAX_ENTRIES, mirrors};

/// The operations of IncrementalAlterConfigs, by code.
const OPERATIONS: [&str; 4] = ["set", "delete", "append", "subtract"];

/// Whether a config's value must stay out of logs: a password, or a key of unknown type, as all with a listener prefix are.
pub fn is_sensitive(kind: ConfigResourceType, name: &str) -> bool {
    let catalog = match kind {
        ConfigResourceType::BROKER_LOGGER => return false,
        ConfigResourceType::TOPIC => definition::topic(),
        ConfigResourceType::GROUP => definition::group(),
        ConfigResourceType::CLIENT_METRICS => definition::client_metrics(),
        _ if milena_config::policy::is_key(name) => return false,
        _ => definition::broker(),
    };
    catalog.get(name).is_none_or(|definition| definition.kind == ConfigType::Password)
}

/// The entries without secrets. A value that was not accepted may be a secret under the wrong key.
pub(super) fn shown(
    kind: ConfigResourceType,
    code: Option<i16>,
    entries: &mut dyn Iterator<Item = (&str, Option<&str>)>,
) -> Value {
    let entries = entries.take(MAX_ENTRIES).map(|(name, value)| {
        let is_hidden = code != Some(0) || is_sensitive(kind, name);
        (redact(name), value.map(|value| if is_hidden { HIDDEN.into() } else { redact(value) }))
    });
    entries.collect()
}

pub(super) fn replace(audited: &AuditedRequest) -> Option<()> {
    let request: AlterConfigsRequest<'_> = audited.request()?;
    let response: AlterConfigsResponse<'_> = audited.response();
    let results = response.responses.iter().map(|it| ((it.resource_type, &it.resource_name), it.error_code));
    let mut codes = audited.codes(0, results).validate_only(request.validate_only);
    for resource in &request.resources {
        let kind = ConfigResourceType(resource.resource_type);
        let code = codes.take((kind.0, &resource.resource_name));
        audited.record((&kind.name().to_lowercase(), &resource.resource_name), code, &|| {
            let mut entries = resource.configs.iter().map(|it| (&*it.name, it.value.as_deref()));
            json!({"replace": shown(kind, code, &mut entries)})
        });
    }
    Some(())
}

pub(super) fn edit(audited: &AuditedRequest) -> Option<()> {
    let request: IncrementalAlterConfigsRequest<'_> = audited.request()?;
    let response: IncrementalAlterConfigsResponse<'_> = audited.response();
    if let Some(change) = &request.mirror {
        mirrors::change(audited, change, response.mirror.as_ref(), request.validate_only);
    }
    let results = response.responses.iter().map(|it| ((it.resource_type, &it.resource_name), it.error_code));
    let mut codes = audited.codes(0, results).validate_only(request.validate_only);
    for resource in &request.resources {
        let kind = ConfigResourceType(resource.resource_type);
        let code = codes.take((kind.0, &resource.resource_name));
        let edits = |(name, operation): (&'static str, i8)| {
            let configs = resource.configs.iter().filter(|it| it.config_operation == operation);
            let mut entries =
                configs.map(|it| (&*it.name, it.value.as_deref().filter(|_| name != "delete"))).peekable();
            entries.peek().is_some().then(|| (name, shown(kind, code, &mut entries)))
        };
        let details = || Value::from_iter(OPERATIONS.into_iter().zip(0..).filter_map(edits));
        audited.record((&kind.name().to_lowercase(), &resource.resource_name), code, &details);
    }
    Some(())
}

pub(super) fn alter_quotas(audited: &AuditedRequest) -> Option<()> {
    macro_rules! entity {
        ($entry:expr) => {
            BTreeMap::from_iter(
                $entry.entity.iter().take(MAX_ENTRIES).map(|it| (&*it.entity_type, it.entity_name.as_deref())),
            )
        };
    }
    let request: AlterClientQuotasRequest<'_> = audited.request()?;
    let response: AlterClientQuotasResponse<'_> = audited.response();
    let results = response.entries.iter().map(|entry| (entity!(entry), entry.error_code));
    let mut codes = audited.codes(0, results).validate_only(request.validate_only);
    for entry in &request.entries {
        let entity = entity!(entry);
        let parts = Vec::from_iter(entity.iter().map(|(kind, name)| format!("{kind}={}", name.unwrap_or("<default>"))));
        audited.record(("quota", &parts.join(",")), codes.take(entity.clone()), &|| {
            let values = entry.ops.iter().take(MAX_ENTRIES).map(|it| (&*it.key, (!it.remove).then_some(it.value)));
            json!({"entity": entity, "values": Value::from_iter(values)})
        });
    }
    Some(())
}
