//! kafka-configs for users, clients and IPs: their quotas, and the choice between quotas and credentials.

use std::collections::BTreeMap;

use milena_cli::java_text;
use milena_cli::output::{escape, print};
use milena_client::Admin;
use milena_client::admin::{QuotaEntity, ScramMechanism};

use super::{Entity, JavaException, Options, ToolError, added, java, users, with_admin};

/// Each entity type as an option's value, in the protocol, and in the output.
const TYPES: [[&str; 3]; 3] =
    [["users", "user", "user-principal"], ["clients", "client-id", "client-id"], ["ips", "ip", "ip"]];
const CLIENT_KEYS: [&str; 4] =
    ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"];

pub(super) fn execute(options: &Options, entity: &Entity) -> Result<(), ToolError> {
    if options.has("describe") {
        if entity.names.len() > entity.types.len() {
            return Err(JavaException::argument("More entity names specified than entity types").into());
        }
        return with_admin(options, async |admin| describe(admin, entity).await);
    }
    let added = added(options)?;
    let deleted: Vec<&str> = options.values("delete-config").into_iter().map(str::trim).collect();
    if changes_credentials(entity, &added.keys().map(String::as_str).collect::<Vec<_>>(), &deleted)? {
        users::alter(options, &entity.names[0], &added, &deleted)?;
    } else {
        with_admin(options, async |admin| alter(admin, &named_parts(entity), &added, &deleted).await)?;
    }
    entity.print_completed();
    Ok(())
}

fn protocol_types(entity: &Entity) -> impl Iterator<Item = &'static str> {
    entity.types.iter().filter_map(|given| TYPES.iter().find(|[option, ..]| option == given)).map(|[_, kind, _]| *kind)
}

fn named_parts(entity: &Entity) -> QuotaEntity {
    let names = entity.names.iter().map(|name| (!name.is_empty()).then(|| name.clone()));
    protocol_types(entity).map(str::to_owned).zip(names).collect()
}

/// Validates the keys, and returns whether they are SCRAM mechanisms.
fn changes_credentials(entity: &Entity, added: &[&str], deleted: &[&str]) -> Result<bool, JavaException> {
    let (kind, is_user) = (entity.kind(), entity.types == ["users"]);
    let is_scram = |key: &str| is_user && ScramMechanism::from_name(key).is_some();
    let (configs, known, removal) = match kind {
        "ips" => ("connection quota", &["connection_creation_rate"][..], "added"),
        _ if is_user => ("quota and SCRAM credential", &CLIENT_KEYS[..], "deleted"),
        _ => ("quota", &CLIENT_KEYS[..], "deleted"),
    };
    for (verb, keys) in [("added", added), (removal, deleted)] {
        let unknown: Vec<_> = keys.iter().copied().filter(|key| !known.contains(key) && !is_scram(key)).collect();
        if !unknown.is_empty() {
            return Err(JavaException::argument(format!(
                "Only {configs} configs can be {verb} for '{kind}' using --bootstrap-server. Unexpected config names: {}",
                unknown.join(",")
            )));
        }
    }
    match added.iter().chain(deleted).filter(|key| is_scram(key)).count() {
        0 => Ok(false),
        _ if entity.names == [""] => Err(JavaException::argument(
            "The use of --entity-default or --user-defaults is not allowed with User SCRAM Credentials using \
             --bootstrap-server.",
        )),
        count if count < added.len() + deleted.len() => Err(JavaException::argument(
            "Cannot alter both quota and SCRAM credential configs simultaneously for 'users' using --bootstrap-server.",
        )),
        _ => Ok(true),
    }
}

async fn alter(
    admin: &Admin,
    entity: &QuotaEntity,
    added: &BTreeMap<String, String>,
    deleted: &[&str],
) -> Result<(), ToolError> {
    let existing = admin.describe_client_quotas(entity).await?.remove(entity).unwrap_or_default();
    let invalid: Vec<_> = deleted.iter().copied().filter(|key| !existing.contains_key(*key)).collect();
    if !invalid.is_empty() {
        return Err(
            JavaException::new(java::INVALID_CONFIG, format!("Invalid config(s): {}", invalid.join(","))).into()
        );
    }
    let mut changes: Vec<_> = deleted.iter().map(|key| (*key, None)).collect();
    for (key, value) in added {
        let invalid = |_| JavaException::argument(format!("Cannot parse quota configuration value for {key}: {value}"));
        changes.push((key.as_str(), Some(value.trim().parse::<f64>().map_err(invalid)?)));
    }
    Ok(admin.alter_client_quotas(entity, &changes, false).await?)
}

async fn describe(admin: &Admin, entity: &Entity) -> Result<(), ToolError> {
    let mut all = admin.describe_client_quotas(&named_parts(entity)).await?;
    all.retain(|found, _| found.len() == entity.types.len() && protocol_types(entity).all(|it| found.contains_key(it)));
    for (found, quotas) in all {
        let parts = TYPES.iter().filter_map(|[_, kind, label]| match found.get(*kind)? {
            Some(name) => Some(format!("{label} '{}'", escape(name))),
            None => Some(format!("the default {label}")),
        });
        let values: Vec<_> =
            quotas.iter().map(|(key, value)| format!("{}={}", escape(key), java_text::double(*value))).collect();
        print(&format!("Quota configs for {} are {}\n", parts.collect::<Vec<_>>().join(", "), values.join(", ")));
    }
    if entity.types == ["users"] && entity.names != [""] {
        users::describe(admin, entity.names.first().map(String::as_str)).await?;
    }
    Ok(())
}
