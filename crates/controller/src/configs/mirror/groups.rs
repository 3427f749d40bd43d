//! The group configs that a mirror copies. They are the resources of the request that has the mirror's change.

use milena_config::alter::Operation;
use milena_config::mirror::{CopiedGroup, Mirror};
use milena_config::{Overrides, group};
use milena_metadata::{ConfigResource, ConfigResourceType};
use milena_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;

use super::config_record;
use crate::config_records::{MAX_VALUE_LENGTH, value_too_long};
use crate::error::{ApiError, config_error};
use crate::mirrors::{invalid, stale};
use crate::view::{Records, View};

/// The records that set and delete the configs of groups.
pub(super) fn change(
    view: View<'_>,
    mirror: &Mirror,
    groups: &[AlterConfigsResource<'_>],
) -> Result<Records, ApiError> {
    let mut records = Records::new();
    for AlterConfigsResource { resource_name: id, configs, .. } in groups {
        if mirror.name.is_empty() || mirror.is_promoted || mirror.is_source_emptied || !mirror.selects_group_configs(id)
        {
            return Err(stale(format!("Mirror {} does not copy the configs of this group.", mirror.name)));
        }

        for config in configs {
            let value = match (Operation::from_code(config.config_operation), config.value.as_deref()) {
                (Some(Operation::Set), Some(value)) => Some(validated(view, &config.name, value)?),
                (Some(Operation::Delete), _) => None,
                _ => return Err(invalid("A mirror only sets and deletes configs.")),
            };
            records.push(config_record(&ConfigResource::group(id), config.name.to_string(), value).into());
        }
    }
    Ok(records)
}

/// No group config depends on another, so a local value that has become invalid holds up no other.
fn validated(view: View<'_>, name: &str, value: &str) -> Result<String, ApiError> {
    if value.len() > MAX_VALUE_LENGTH {
        return Err(value_too_long());
    }
    group::validate(view.config, &[(name.to_owned(), value.to_owned())].into()).map_err(config_error)?;
    Ok(value.to_owned())
}

/// Makes the groups give up the values that were set while this cluster took writes.
pub(super) fn rejoin(view: View<'_>, mirror: &Mirror, settings: &mut Overrides) {
    let resources = view.work.scan(view.image.configs().iter()).map(|(resource, _)| resource);
    let configured = resources.filter(|it| it.kind == ConfigResourceType::GROUP).map(|it| &it.name);
    for id in configured.chain(mirror.copied_groups.keys()).filter(|id| mirror.selects_group_configs(id)) {
        settings.insert(CopiedGroup::rejoined_key(id), true.to_string());
    }
}
