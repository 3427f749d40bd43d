//! Validates and applies the changes of a mirror's settings. Their names lack the prefix `milena.mirror.NAME.` here.

use milena_config::mirror::{Mirror, check_client, key};
use milena_config::secrets::redact;
use milena_config::{Overrides, topic};
use milena_metadata::{Image, validate_topic_name};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, MirrorSetting};

use super::set;
use crate::error::{ApiError, config_error, truncated};
use crate::mirrors::{invalid, refused};
use crate::view::View;

/// Each mirror takes threads and connections on every broker.
const MAX_MIRRORS: usize = 100;
const MAX_NAME_LENGTH: usize = 64;
/// The id is repeated in the key of each topic.
const MAX_CLUSTER_ID_LENGTH: usize = 255;
/// The settings that decide who receives the secrets, and in which form.
const RECIPIENT_KEYS: [&str; 3] = [key::BOOTSTRAP_SERVERS, "client.security.protocol", "client.sasl.mechanism"];

/// A mirror's settings in the metadata. They are empty if the mirror does not exist.
pub(super) fn stored(image: &Image, name: &str) -> Overrides {
    let own = image.configs().cluster().into_iter().flatten().filter_map(|(key, value)| {
        let (_, setting) = Mirror::split_key(key).filter(|(mirror, _)| *mirror == name)?;
        Some((setting.to_owned(), value.clone()))
    });
    own.collect()
}

pub(super) fn parse(name: &str, settings: &Overrides) -> Mirror {
    let mut mirror = Mirror { name: name.to_owned(), ..Mirror::default() };
    for (setting, value) in settings {
        mirror.set(setting, value);
    }
    mirror
}

/// The settings after a change. Only a change of settings validates them, so that no local condition blocks a halt.
pub(super) fn changed(
    view: View<'_>,
    cluster_id: &str,
    stored: &Overrides,
    change: &MirrorChange<'_>,
) -> Result<Overrides, ApiError> {
    let edits_settings = change.is_new || !change.settings.is_empty();
    if !change.name.is_empty() || edits_settings || change.is_deleted {
        check_name(view.image, change, !stored.is_empty())?;
    }

    let mut settings = stored.clone();
    if !edits_settings {
        return Ok(settings);
    }

    // A change of the secrets' recipient clears them. Otherwise its sender could have them sent to any address.
    let redirects = |it: &MirrorSetting<'_>| {
        RECIPIENT_KEYS.contains(&&*it.name) && it.value.as_deref() != stored.get(&*it.name).map(String::as_str)
    };
    if change.settings.iter().any(redirects) {
        settings.retain(|setting, _| !Mirror::is_secret(setting) && setting != key::SOURCE_BROKERS);
    }

    for MirrorSetting { name, value } in &change.settings {
        if let Some(value) = value {
            check_setting(name, value)?;
        }
        set(&mut settings, name, value.as_deref());
    }

    let old = parse(&change.name, stored);
    let new = parse(&change.name, &settings);
    check_source(&old, &new, cluster_id)?;
    if new.topic_configs != old.topic_configs {
        check_topic_configs(view, new.topic_configs)?;
    }
    if new.copies_acls && !old.copies_acls && !view.config.has_authorizer() {
        let message = "ACLs cannot be copied, because this cluster has no authorizer. Set authorizer.class.name.";
        return Err(ApiError::new(ErrorCode::SECURITY_DISABLED, message));
    }
    Ok(settings)
}

fn check_name(image: &Image, change: &MirrorChange<'_>, exists: bool) -> Result<(), ApiError> {
    let name = &*change.name;
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let is_valid = (1..=MAX_NAME_LENGTH).contains(&name.len()) && name.chars().all(is_legal);
    if !exists && !is_valid {
        return Err(invalid(format!("A mirror's name has 1 to {MAX_NAME_LENGTH} ASCII letters, digits, '_' and '-'.")));
    }

    let count = || image.configs().cluster().map_or(0, |cluster| Mirror::all(cluster).len());
    match (change.is_new, exists) {
        (true, true) => Err(ApiError::new(ErrorCode::DUPLICATE_RESOURCE, format!("Mirror {name} already exists."))),
        (true, false) if count() >= MAX_MIRRORS => {
            Err(refused(format!("A cluster has at most {MAX_MIRRORS} mirrors.")))
        }
        (false, false) => Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, format!("Mirror {name} does not exist."))),
        _ => Ok(()),
    }
}

fn check_setting(name: &str, value: &str) -> Result<(), ApiError> {
    if let Some(topic) = name.strip_prefix(key::PROMOTED_TOPIC) {
        validate_topic_name(topic)?;
    }
    Mirror::default().set(name, value).ok_or_else(|| {
        invalid_config(format!("The mirror setting {} is unknown, or its value is invalid.", redact(truncated(name))))
    })
}

/// Checks the source's address, its cluster id, and the settings of the client that connects to it.
fn check_source(old: &Mirror, new: &Mirror, own_cluster_id: &str) -> Result<(), ApiError> {
    let is_address = |c: char| c.is_alphanumeric() || ".-_:/[]%, ".contains(c);
    let mut addresses = new.bootstrap_servers.chars().chain(new.source_brokers.chars());
    if new.bootstrap_servers.trim().is_empty() || !addresses.all(is_address) {
        return Err(invalid_config("The source's address must be a list of HOST:PORT.".to_owned()));
    }

    let id = &new.cluster_id;
    if !(1..=MAX_CLUSTER_ID_LENGTH).contains(&id.len()) || id.contains(char::is_control) {
        return Err(invalid_config("The source's cluster id is missing or invalid.".to_owned()));
    }
    if id == own_cluster_id {
        return Err(invalid_config(format!("The source has this cluster's id, {id}. A cluster cannot copy itself.")));
    }
    if !old.cluster_id.is_empty() && old.cluster_id != *id {
        let message = format!("The source is cluster {}. Create another mirror for cluster {id}.", old.cluster_id);
        return Err(invalid_config(message));
    }

    check_client(&new.client).map_err(|error| match error.name() {
        name if old.client.contains_key(name) && !new.client.contains_key(name) => invalid_config(format!(
            "The source's {name} is missing. A new address, protocol or mechanism clears the login, so give it again."
        )),
        _ => config_error(error.into()),
    })
}

/// Validates the topic configs that a mirror overrides. The source's values are not known here, so those that
/// conflict with the fewest others stand in.
fn check_topic_configs(view: View<'_>, mut configs: Overrides) -> Result<(), ApiError> {
    for (name, value) in [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")] {
        configs.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
    topic::validate(view.config, &configs, &Overrides::new()).map_err(config_error)
}

fn invalid_config(message: String) -> ApiError {
    ApiError::new(ErrorCode::INVALID_CONFIG, message)
}
