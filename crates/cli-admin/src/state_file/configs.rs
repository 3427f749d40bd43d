//! The sections `brokers`, `groups` and `client_metrics`, and the configs of topics.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use milena_cli::output::warn;
use milena_client::admin::{ConfigEntry, ConfigResource, ConfigSource, Endpoints, ResourceType};
use milena_client::{Admin, Error};
use milena_config::definition::{self, Catalog, Definition};
use milena_config::dynamic::{definition_of, listener_base};
use milena_config::policy;
use milena_config::providers::is_provider_setting;
use milena_config::secrets::HIDDEN;
use milena_operations::cluster_state::running_brokers;
use milena_operations::min_isr::{self, CHOSEN, DERIVED};
use milena_operations::throttle::{RATES, REPLICAS};
use milena_operations::units::config_value;
use milena_protocol::ErrorCode;
use serde_json::{Map, Value};

use super::plan::{DEFAULT_BROKER, Field, Kind, Plan, Target, Values};
use super::source::{Line, MAX_PROBLEMS, Problem};
use super::yaml::{Node, Parsed, each, scalar, suggestion};

/// Resources in one DescribeConfigs request. Its response has all their defaults.
pub(super) const DESCRIBED_AT_ONCE: usize = 500;

/// The line and the configs of each resource.
pub(super) type Resources = BTreeMap<String, (Line, Vec<Field>)>;

fn catalog(kind: ResourceType) -> &'static Catalog {
    match kind {
        ResourceType::Topic => definition::topic(),
        ResourceType::Group => definition::group(),
        ResourceType::ClientMetrics => definition::client_metrics(),
        ResourceType::Broker | ResourceType::BrokerLogger => definition::broker(),
    }
}

fn find_definition(kind: ResourceType, name: &str) -> Option<&'static Definition> {
    if kind == ResourceType::Broker { definition_of(name) } else { catalog(kind).get(name) }
}

/// The end of a message about a config whose name may be misspelled.
pub(super) fn advice(kind: ResourceType, name: &str) -> String {
    suggestion(name, catalog(kind).iter().map(|definition| definition.name)).unwrap_or_default()
}

/// Whether reassignments and decommissions set the config while they run. It is neither exported nor pruned.
fn is_operational(name: &str) -> bool {
    [RATES, REPLICAS, ["replica.alter.log.dirs.io.max.bytes.per.second", "cordoned.log.dirs"]]
        .as_flattened()
        .contains(&name)
}

/// A value as brokers print it, so that `0.50` equals `0.5`. The cluster judges an invalid one, since its rules may differ.
fn canonical(kind: ResourceType, name: &str, value: String) -> String {
    find_definition(kind, name).and_then(|definition| definition.parse(&value).ok()?.text()).unwrap_or(value)
}

pub(super) fn parse(section: &Node, kind: ResourceType, problems: &mut Vec<Problem>) -> Resources {
    each(section.entries(), problems, |node| {
        let name = match (kind, &*node.key) {
            (ResourceType::Broker, DEFAULT_BROKER) => "",
            (ResourceType::Broker, id) if !id.parse().is_ok_and(|number: i32| number.to_string() == id) => {
                return Err(node.problem("expected a broker id or `default`"));
            }
            (_, name) => name,
        };
        Ok((name.to_owned(), (node.line, parse_values(node, kind)?)))
    })
}

pub(super) fn parse_values(configs: &Node, kind: ResourceType) -> Parsed<Vec<Field>> {
    configs.entries()?.iter().map(|node| parse_value(node, kind)).collect()
}

fn parse_value(node: &Node, kind: ResourceType) -> Parsed<Field> {
    let name = &*node.key;
    let text = if let Some(variable) = node.get("env") {
        node.check_keys(&["env"])?;
        variable.variable()?
    } else if matches!(node.items(), Ok([only]) if only.text() == Ok("hidden")) {
        // Without its quotes, the placeholder is a list.
        HIDDEN.to_owned()
    } else {
        node.one_or_many().iter().map(Node::text).collect::<Parsed<Vec<_>>>()?.join(",")
    };
    let value = config_value(name, node.check_length(&text)?).map_err(|error| Problem::at(node.line, error))?;
    let mut field = Field::new(name, node.line, canonical(kind, name, value));
    // Like a broker, treat its unknown configs as sensitive.
    field.is_secret |=
        find_definition(kind, name).map_or(kind == ResourceType::Broker, |definition| definition.sensitive);
    Ok(field)
}

/// The configs that are set on the resource itself.
fn overrides(resource: &ConfigResource, entries: Vec<ConfigEntry>) -> Values {
    let own = match resource.kind {
        ResourceType::Topic => ConfigSource::DynamicTopic,
        ResourceType::Group => ConfigSource::Group,
        ResourceType::ClientMetrics => ConfigSource::ClientMetrics,
        _ if resource.name.is_empty() => ConfigSource::DynamicDefaultBroker,
        _ => ConfigSource::DynamicBroker,
    };
    let value = |entry: ConfigEntry| {
        // A broker's first synonym has the value as it was written.
        let value = entry.synonyms.into_iter().next().and_then(|synonym| synonym.value).or(entry.value);
        let value = value.map_or(HIDDEN.to_owned(), |value| canonical(resource.kind, &entry.name, value));
        (entry.name, value)
    };
    entries.into_iter().filter(|entry| entry.source == own).map(value).collect()
}

/// The overrides of each resource.
pub(super) async fn read(
    admin: &Admin,
    kind: ResourceType,
    names: Vec<&String>,
) -> Result<BTreeMap<String, Result<Values, Error>>> {
    let mut found = BTreeMap::new();
    for batch in names.chunks(DESCRIBED_AT_ONCE) {
        let resources = batch.iter().map(|&name| ConfigResource { kind, name: name.clone() }).collect();
        for (resource, entries) in admin.describe_configs(resources, kind == ResourceType::Broker).await? {
            found.insert(resource.name.clone(), entries.map(|entries| overrides(&resource, entries)));
        }
    }
    Ok(found)
}

/// The resources that may have configs, or `None` if the cluster is too old to list them.
async fn list(admin: &Admin, kind: ResourceType) -> Result<Option<BTreeSet<String>>> {
    if kind == ResourceType::Broker {
        return Ok(Some(
            running_brokers(admin).await?.iter().map(i32::to_string).chain([String::new()]).collect::<BTreeSet<_>>(),
        ));
    }
    match admin.list_config_resources(kind).await {
        Err(Error::UnsupportedVersion { .. } | Error::Request(_)) => Ok(None),
        Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => Ok(None),
        listed => Ok(Some(listed?.into_iter().map(|resource| resource.name).collect::<BTreeSet<_>>())),
    }
}

/// The registered brokers that are not `running`. Kafka before 4.0 reports none.
async fn other_brokers(admin: &Admin, running: &BTreeSet<String>) -> Vec<i32> {
    let cluster = admin.describe_endpoints(Endpoints::WithFenced).await;
    let ids = cluster.iter().flat_map(|it| &it.brokers).map(|broker| broker.id);
    ids.filter(|id| !running.contains(&id.to_string())).collect()
}

pub(super) async fn compare(admin: &Admin, kind: ResourceType, wanted: &Resources, plan: &mut Plan) -> Result<()> {
    let mut names = list(admin, kind).await?.unwrap_or_default();
    if kind == ResourceType::Broker && plan.prunes(Kind::Configs) {
        for id in other_brokers(admin, &names).await {
            plan.warnings.push(format!("the configs of broker {id} are not pruned: it is not running"));
        }
    }
    for (name, (line, _)) in wanted {
        if kind == ResourceType::Broker && !names.contains(name) {
            plan.problems
                .push(Problem::at(*line, format!("broker {name} is not running; `milena cluster` shows the brokers")));
        } else {
            names.insert(name.clone());
        }
    }
    let mut found = read(admin, kind, names.iter().collect()).await?;
    // A declared 1 is sent even if it is stored already, so that it counts as the user's.
    if let Some(Ok(defaults)) = found.get_mut("").filter(|_| kind == ResourceType::Broker)
        && min_isr::origin(admin).await?.as_deref() == Some(DERIVED)
    {
        min_isr::remove_1(defaults);
    }

    for (name, current) in found {
        let (line, fields) = wanted.get(&name).map(|(line, fields)| (*line, &fields[..])).unzip();
        compare_values(ConfigResource { kind, name }, line, current, fields.unwrap_or_default(), plan);
    }
    Ok(())
}

pub(super) fn compare_values(
    resource: ConfigResource,
    line: Option<Line>,
    current: Result<Values, Error>,
    wanted: &[Field],
    plan: &mut Plan,
) {
    let kind = resource.kind;
    let is_broker = kind == ResourceType::Broker;
    let is_default = is_broker && resource.name.is_empty();
    let target = Target::Configs(resource);
    let problem = |line, cause: String| Problem { line, message: format!("{}: {cause}", target.label()) };
    let mut current = match current {
        Ok(current) => current,
        Err(_) if line.is_none() && !plan.prunes(Kind::Configs) => return,
        Err(error) => return plan.problems.push(problem(line, format!("reading its configs: {error}"))),
    };
    // The controller sets the default of `min.insync.replicas` itself, and rejects its removal (KIP-966).
    let is_spared = |name: &str| is_operational(name) || (is_default && name == "min.insync.replicas");
    current.retain(|name, _| !is_spared(name) || wanted.iter().any(|field| field.name == *name));
    // A file that omits a policy must not lift its protection.
    current.retain(|name, _| {
        let is_omitted = policy::is_key(name) && wanted.iter().all(|field| field.name != *name);
        if is_omitted {
            plan.spare(Kind::Configs, name.clone());
        }
        !is_omitted
    });
    let mut fields = plan.diff(Kind::Configs, current, wanted);
    fields.retain(|Field { name, line, old, new, .. }| {
        let is_known = definition_of(name).is_some() || is_provider_setting(name) || listener_base(name).is_some();
        match (old.as_deref(), new.as_deref()) {
            _ if plan.problems.len() >= MAX_PROBLEMS => {}
            (_, Some(HIDDEN)) => {
                plan.problems
                    .push(problem(*line, format!("{name} needs its value, or {{env: NAME}}, in place of {HIDDEN}")));
            }
            // A broker accepts any name.
            (None, _) if is_broker && !is_known => {
                plan.problems.push(problem(*line, format!("unknown config {name}{}", advice(kind, name))));
            }
            (Some(HIDDEN), Some(_)) if !plan.rewrites_secrets => {
                let label = target.label();
                plan.warnings
                    .push(format!("{label}: {name} is set and cannot be compared; --rewrite-secrets writes it"));
            }
            _ => return true,
        }
        false
    });
    plan.update(target, line, fields);
}

/// `None` if there is nothing to export.
pub(super) fn export_values(mut values: Values) -> Option<Value> {
    values.retain(|name, _| !is_operational(name));
    (!values.is_empty()).then(|| values.into_iter().map(|(name, value)| (name, scalar(&value))).collect())
}

pub(super) async fn export(admin: &Admin, kind: ResourceType) -> Result<Option<Value>> {
    let Some(names) = list(admin, kind).await? else { return Ok(None) };
    if kind == ResourceType::Broker {
        for id in other_brokers(admin, &names).await {
            warn(&format!("the configs of broker {id} are not exported: it is not running"));
        }
    }
    let mut section = Map::new();
    let mut found = read(admin, kind, names.iter().collect()).await?;
    // In another cluster, the controller's own 1 would become a user's choice.
    if let Some(Ok(defaults)) = found.get_mut("").filter(|_| kind == ResourceType::Broker)
        && min_isr::origin(admin).await?.as_deref() != Some(CHOSEN)
    {
        min_isr::remove_1(defaults);
    }

    for (name, values) in found {
        let name = if name.is_empty() { DEFAULT_BROKER.to_owned() } else { name };
        let values = values.with_context(|| name.clone())?;
        section.extend(export_values(values).map(|values| (name, values)));
    }
    Ok(Some(section.into()))
}
