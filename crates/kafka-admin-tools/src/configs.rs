//! kafka-configs, for topics, brokers, loggers, groups, client metrics, users, clients and IPs.

mod quotas;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use milena_cli::output::{escape, print, print_error};
use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ResourceType};
use milena_client::{Admin, Error};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, literal_properties, read, reject_combination};
use milena_operations::cluster_state::running_brokers;

use super::with_admin;

const ABOUT: &str = "This tool helps to manipulate and describe entity config for a topic, client, user, broker, ip, \
                     client-metrics or group";

const FLAGS: &[Flag] = &[
    Flag::value("add-config", "Key Value pairs of configs to add. Square brackets group values which contain commas."),
    Flag::value("add-config-file", "Path to a properties file with configs to add."),
    Flag::switch("all", "List all configs for the given entity (includes static configuration)."),
    Flag::switch("alter", "Alter the configuration for the entity."),
    Flag::value("bootstrap-controller", "The Kafka controllers to connect to."),
    Flag::value("bootstrap-server", "The Kafka servers to connect to."),
    Flag::value("broker", "The broker's ID."),
    Flag::switch("broker-defaults", "The config defaults for all brokers."),
    Flag::value("broker-logger", "The broker's ID for its logger config."),
    Flag::value("client", "The client's ID."),
    Flag::switch("client-defaults", "The config defaults for all clients."),
    Flag::value("client-metrics", "The client metrics config resource name."),
    Flag::value("command-config", "Property file containing configs to be passed to Admin Client."),
    Flag::list("delete-config", "config keys to remove 'k1,k2'"),
    Flag::switch("describe", "List configs for the given entity."),
    Flag::switch("entity-default", "Default entity name for clients/users/brokers/ips."),
    Flag::value("entity-name", "Name of entity."),
    Flag::value("entity-type", "Type of entity: topics/clients/users/brokers/broker-loggers/ips/client-metrics/groups"),
    Flag::value("group", "The group's ID."),
    Flag::switch("help", "Print usage information."),
    Flag::value("ip", "The IP address."),
    Flag::switch("ip-defaults", "The config defaults for all IPs."),
    Flag::value("topic", "The topic's name."),
    Flag::value("user", "The user's principal name."),
    Flag::switch("user-defaults", "The config defaults for all users."),
    Flag::switch("version", "Display Kafka version."),
];

/// The entity types, in the order in which the error for an invalid type lists them.
const TYPES: [&str; 8] = ["broker-loggers", "topics", "clients", "users", "brokers", "ips", "client-metrics", "groups"];
/// Options that name an entity, with its type.
const NAMED: [(&str, &str); 8] = [
    ("topic", "topics"),
    ("client", "clients"),
    ("user", "users"),
    ("broker", "brokers"),
    ("broker-logger", "broker-loggers"),
    ("ip", "ips"),
    ("client-metrics", "client-metrics"),
    ("group", "groups"),
];
/// Options that select the default entity of a type.
const DEFAULTS: [(&str, &str); 4] = [
    ("client-defaults", "clients"),
    ("user-defaults", "users"),
    ("broker-defaults", "brokers"),
    ("ip-defaults", "ips"),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        let plain = [java::ILLEGAL_ARGUMENT, java::INVALID_CONFIG, java::UNSUPPORTED_VERSION];
        let is_plain = plain.contains(&exception.class.as_ref()) || exception.class.starts_with(java::OPTIONS);
        if is_plain && !exception.from_future {
            print_error(&format!("{}\n", exception.message));
        } else {
            let line = arguments.iter().map(|argument| without_secrets(argument)).collect::<Vec<_>>().join(" ");
            let (_, text) = exception.caught();
            print_error(&format!("Error while executing config command with args '{}'\n{text}\n", escape(&line)));
        }
        1
    })
}

/// Hides an argument from its first password or private key on.
fn without_secrets(argument: &str) -> String {
    let keys = ["password=", "keystore.key=", "jaas.config=", "secret=", "passphrase="].into_iter();
    let start = keys.filter_map(|key| Some(argument.find(key)? + key.len())).min();
    start.map_or_else(|| argument.to_owned(), |start| format!("{}[hidden]", &argument[..start]))
}

/// The selected entity types and names. An empty name selects the default entity.
struct Entity {
    types: Vec<String>,
    names: Vec<String>,
}

impl Entity {
    fn new(options: &Options) -> Result<Self, ToolError> {
        let flags = || NAMED.iter().chain(&DEFAULTS).filter(|(flag, _)| options.has(flag));
        let mut types: Vec<String> = options.values("entity-type").into_iter().map(str::to_owned).collect();
        types.extend(flags().map(|(_, kind)| (*kind).to_owned()));
        let mut given = options.values("entity-name").into_iter();
        let in_order = options.names().filter(|name| ["entity-name", "entity-default"].contains(name));
        let mut names: Vec<String> = in_order
            .map(|name| if name == "entity-name" { given.next().unwrap_or_default().to_owned() } else { String::new() })
            .collect();
        for (flag, _) in NAMED.iter().filter(|(flag, _)| options.has(flag)) {
            names.push(options.value(flag)?.unwrap_or_default().to_owned());
        }
        names.extend(DEFAULTS.iter().filter(|(flag, _)| options.has(flag)).map(|_| String::new()));
        Ok(Self { types, names })
    }

    fn kind(&self) -> &str {
        self.types.first().map_or("", String::as_str)
    }

    /// The type without its plural `s`.
    fn singular(&self) -> &str {
        let kind = self.kind();
        &kind[..kind.len().saturating_sub(1)]
    }

    fn print_completed(&self) {
        print(&match self.names.first().filter(|name| !name.is_empty()) {
            Some(name) => format!("Completed updating config for {} {}.\n", self.singular(), escape(name)),
            None => format!("Completed updating default config for {} in the cluster.\n", self.kind()),
        });
    }

    /// `None` for the types that have quotas instead of configs.
    fn resource_type(&self) -> Option<ResourceType> {
        Some(match self.kind() {
            "topics" => ResourceType::Topic,
            "brokers" => ResourceType::Broker,
            "broker-loggers" => ResourceType::BrokerLogger,
            "client-metrics" => ResourceType::ClientMetrics,
            "groups" => ResourceType::Group,
            _ => return None,
        })
    }
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    let entity = check(&options)?;
    if options.has("alter") && entity.types.len() != entity.names.len() {
        return Err(JavaException::argument("An entity name must be specified for every entity type").into());
    }
    let Some(kind) = entity.resource_type() else { return quotas::execute(&options, &entity) };
    if options.has("describe") {
        return with_admin(&options, async |admin| describe(admin, &options, &entity, kind).await);
    }
    let added = added(&options)?;
    with_admin(&options, async |admin| alter(admin, &options, &entity, kind, added).await)
}

fn check(options: &Options) -> Result<Entity, ToolError> {
    if ["alter", "describe"].iter().filter(|action| options.has(action)).count() != 1 {
        return Err(ToolError::Usage("Command must include exactly one action: --describe, --alter".to_owned()));
    }
    reject_combination(options, "describe", &["alter", "add-config", "delete-config"])?;
    let entity = Entity::new(options)?;
    let argument = |message: String| Err(JavaException::argument(message).into());
    let mut seen = BTreeSet::new();
    let duplicates: Vec<&str> = entity.types.iter().filter(|kind| !seen.insert(*kind)).map(String::as_str).collect();
    if !duplicates.is_empty() {
        return argument(format!("Duplicate entity type(s) specified: {}", duplicates.join(",")));
    }
    match (options.has("bootstrap-server"), options.has("bootstrap-controller")) {
        (true, true) => {
            return argument("Only one of --bootstrap-server or --bootstrap-controller can be specified".to_owned());
        }
        (false, false) => {
            return argument("Either --bootstrap-server or --bootstrap-controller must be specified.".to_owned());
        }
        _ => {}
    }
    if let Some(invalid) = entity.types.iter().find(|kind| !TYPES.contains(&kind.as_str())) {
        return argument(format!(
            "Invalid entity type {invalid}, the entity type must be one of {} with a --bootstrap-server or \
             --bootstrap-controller argument",
            TYPES.join(", ")
        ));
    }
    match &entity.types[..] {
        [] => return argument("At least one entity type must be specified".to_owned()),
        [_] => {}
        [one, other] if BTreeSet::from([one.as_str(), other]) == BTreeSet::from(["users", "clients"]) => {}
        _ => return argument("Only 'users' and 'clients' entity types may be specified together".to_owned()),
    }
    let by_type = ["entity-name", "entity-type", "entity-default"].iter().any(|option| options.has(option));
    if by_type && NAMED.iter().chain(&DEFAULTS).any(|(flag, _)| options.has(flag)) {
        let message = "--entity-{type,name,default} should not be used in conjunction with specific entity flags";
        return argument(message.to_owned());
    }
    check_names(options, &entity)?;
    Ok(entity)
}

fn check_names(options: &Options, entity: &Entity) -> Result<(), ToolError> {
    let argument = |message: String| Err(JavaException::argument(message).into());
    let kind = entity.kind();
    let named = entity.names.iter().find(|name| !name.is_empty());
    let defaults = entity.names.iter().any(String::is_empty);
    if let Some(name) = named
        && ["brokers", "broker-loggers"].contains(&kind)
        && name.parse::<i32>().is_err()
    {
        return argument(format!("The entity name for {kind} must be a valid integer broker id, but it is: {name}"));
    }
    let has_defaults = ["users", "clients", "brokers", "ips"].contains(&kind);
    let types = entity.types.join(",");
    if options.has("describe") {
        if options.has("entity-default") && !has_defaults {
            return argument(format!("--entity-default must not be specified with --describe of {types}"));
        }
        if kind == "broker-loggers" && named.is_none() {
            return argument(format!("An entity name must be specified with --describe of {types}"));
        }
        return Ok(());
    }
    if has_defaults && named.is_none() && !defaults {
        let message =
            "An entity-name or default entity must be specified with --alter of users, clients, brokers or ips";
        return argument(message.to_owned());
    }
    if !has_defaults && named.is_none() {
        return argument(format!("An entity name must be specified with --alter of {types}"));
    }
    match (options.has("add-config"), options.has("add-config-file"), options.has("delete-config")) {
        (true, true, _) => argument("Only one of --add-config or --add-config-file must be specified".to_owned()),
        (false, false, false) => argument(
            "At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

/// The configs to set, by name.
fn added(options: &Options) -> Result<BTreeMap<String, String>, ToolError> {
    let mut added = BTreeMap::new();
    if let Some(path) = options.value("add-config-file")? {
        added.extend(literal_properties(path)?);
    }
    if let Some(text) = options.value("add-config")? {
        added.extend(pairs(text)?);
    }
    let fits = |c: char| c.is_ascii_alphanumeric() || "$._-".contains(c);
    match added.keys().find(|key| !key.chars().all(fits)) {
        Some(key) => Err(JavaException::argument(format!("Invalid character found for config key: {key}")).into()),
        None => Ok(added),
    }
}

/// Parses `a=1,b=[2,3]`. Commas within brackets are part of a value.
fn pairs(text: &str) -> Result<Vec<(String, String)>, JavaException> {
    let mut pairs = vec![String::new()];
    let mut inside = false;
    for c in text.chars() {
        match c {
            '[' => inside = true,
            ']' => inside = false,
            ',' if !inside => pairs.push(String::new()),
            c => {
                // An equals sign within brackets does not separate a name from its value.
                let c = if inside && c == '=' { '\0' } else { c };
                pairs.last_mut().expect("the list starts with one element").push(c);
            }
        }
    }
    let pair = |text: &String| match text.split('=').collect::<Vec<_>>()[..] {
        [name, value] => Some((name.trim().to_owned(), value.trim().replace('\0', "="))),
        _ => None,
    };
    pairs.iter().map(pair).collect::<Option<Vec<_>>>().ok_or_else(|| {
        JavaException::argument(
            "Invalid entity config: all configs to be added must be in the format \"key=val\" or  \"key=[val1,val2]\" to \
             group values which contain commas.",
        )
    })
}

/// The dynamic configs of a resource, or `all` its configs, sorted by name.
pub(crate) async fn entries(
    admin: &Admin,
    kind: ResourceType,
    name: &str,
    all: bool,
) -> Result<Vec<ConfigEntry>, ToolError> {
    let resource = ConfigResource { kind, name: name.to_owned() };
    let mut entries = Vec::new();
    for (_, described) in admin.describe_configs(vec![resource], true).await? {
        entries.extend(described?);
    }
    let dynamic_source = match (kind, name.is_empty()) {
        (ResourceType::Topic, _) => Some(ConfigSource::DynamicTopic),
        (ResourceType::Broker, true) => Some(ConfigSource::DynamicDefaultBroker),
        (ResourceType::Broker, false) => Some(ConfigSource::DynamicBroker),
        (ResourceType::BrokerLogger, _) => None,
        (ResourceType::ClientMetrics, _) => Some(ConfigSource::ClientMetrics),
        (ResourceType::Group, _) => Some(ConfigSource::Group),
    };
    entries.retain(|entry| all || dynamic_source.is_none_or(|dynamic_source| entry.source == dynamic_source));
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(entries)
}

/// The sorted names of the existing resources of a type.
pub(crate) async fn names(admin: &Admin, kind: ResourceType) -> Result<BTreeSet<String>, ToolError> {
    let resources = async |kind| {
        let found = admin.list_config_resources(kind).await;
        found.map(|found| found.into_iter().map(|resource| resource.name))
    };
    Ok(match kind {
        ResourceType::Topic => admin.list_topics().await?.into_iter().map(|topic| topic.name).collect::<BTreeSet<_>>(),
        ResourceType::Broker | ResourceType::BrokerLogger => {
            admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id.to_string()).collect::<BTreeSet<_>>()
        }
        ResourceType::ClientMetrics => resources(kind).await?.collect::<BTreeSet<_>>(),
        ResourceType::Group => {
            let mut names =
                admin.list_groups(&[], &[]).await?.into_iter().map(|group| group.id).collect::<BTreeSet<_>>();
            match resources(kind).await {
                Err(Error::UnsupportedVersion { .. }) => {}
                found => names.extend(found?),
            }
            names
        }
    })
}

async fn describe(admin: &Admin, options: &Options, entity: &Entity, kind: ResourceType) -> Result<(), ToolError> {
    let all = options.has("all");
    let requested = match entity.names.first() {
        Some(name) => {
            if !all && !name.is_empty() && !names(admin, kind).await?.contains(name) {
                let (singular, name) = (entity.singular(), escape(name));
                print(&format!("The {singular} '{name}' doesn't exist and doesn't have dynamic config.\n"));
                return Ok(());
            }
            vec![name.clone()]
        }
        None if kind == ResourceType::Broker => {
            running_brokers(admin).await?.iter().map(i32::to_string).chain([String::new()]).collect()
        }
        None => names(admin, kind).await?.into_iter().collect(),
    };
    for name in requested {
        let text = if name.is_empty() {
            format!("Default configs for {} in the cluster are:\n", entity.kind())
        } else {
            let which = if all { "All" } else { "Dynamic" };
            format!("{which} configs for {} {} are:\n", entity.singular(), escape(&name))
        };
        let lines: String = entries(admin, kind, &name, all).await?.iter().map(line).collect();
        print(&(text + &lines));
    }
    Ok(())
}

fn line(entry: &ConfigEntry) -> String {
    let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
    let synonyms: Vec<String> = entry
        .synonyms
        .iter()
        .map(|synonym| format!("{}:{}={}", synonym.source.name(), synonym.name, value(&synonym.value)))
        .collect();
    format!(
        "  {}={} sensitive={} synonyms={{{}}}\n",
        escape(&entry.name),
        escape(&value(&entry.value)),
        entry.sensitive,
        escape(&synonyms.join(", "))
    )
}

async fn alter(
    admin: &Admin,
    options: &Options,
    entity: &Entity,
    kind: ResourceType,
    added: BTreeMap<String, String>,
) -> Result<(), ToolError> {
    let name = entity.names.first().cloned().unwrap_or_default();
    let deleted: Vec<&str> = options.values("delete-config").into_iter().map(str::trim).collect();
    let existing = entries(admin, kind, &name, true).await?.into_iter().map(|e| e.name).collect::<BTreeSet<_>>();
    let is_logger = kind == ResourceType::BrokerLogger;
    let mut invalid: Vec<&str> = deleted.iter().copied().filter(|name| !existing.contains(*name)).collect();
    if is_logger {
        invalid.extend(added.keys().map(String::as_str).filter(|name| !existing.contains(*name)));
    }
    if !invalid.is_empty() {
        let noun = if is_logger { "broker logger" } else { "config" };
        return Err(
            JavaException::new(java::INVALID_CONFIG, format!("Invalid {noun}(s): {}", invalid.join(","))).into()
        );
    }
    let deleted = deleted.into_iter().map(|name| ConfigChange::Delete(name.to_owned()));
    let changes = deleted.chain(added.into_iter().map(|(name, value)| ConfigChange::Set(name, value))).collect();
    let resource = ConfigResource { kind, name };
    for (_, changed) in admin.alter_configs(vec![(resource, changes)], false).await? {
        changed?;
    }
    entity.print_completed();
    Ok(())
}

#[cfg(test)]
mod tests {
    use milena_client::admin::{ConfigSynonym, ConfigType};

    use super::*;

    #[test]
    fn brackets_keep_commas_together() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(pairs("a = 1,b=[2,3],c="), Ok(vec![pair("a", "1"), pair("b", "2,3"), pair("c", "")]));
        assert_eq!(pairs("a=[b=1,c=2]"), Ok(vec![pair("a", "b=1,c=2")]));
        assert!(pairs("a").unwrap_err().message.starts_with("Invalid entity config: "));
        assert!(pairs("a=1=2").is_err());
    }

    #[test]
    fn an_entry_shows_the_source_of_its_value() {
        let entry = ConfigEntry {
            name: "cleanup.policy".into(),
            value: Some("delete".into()),
            source: ConfigSource::Default,
            read_only: false,
            sensitive: false,
            kind: ConfigType::List,
            synonyms: vec![ConfigSynonym {
                name: "log.cleanup.policy".into(),
                value: Some("delete".into()),
                source: ConfigSource::Default,
            }],
        };
        let expected = "  cleanup.policy=delete sensitive=false synonyms={DEFAULT_CONFIG:log.cleanup.policy=delete}\n";
        assert_eq!(line(&entry), expected);
    }

    #[test]
    fn an_entity_is_selected_by_its_own_option_or_by_type_and_name() {
        let check = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let entity = Options::parse(FLAGS, &words).map_err(ToolError::from).and_then(|options| check(&options));
            entity.map(|entity| (entity.types, entity.names)).map_err(|error| match error {
                ToolError::Exception(exception) => exception.message,
                other => format!("{other:?}"),
            })
        };
        let here = "--bootstrap-server a --describe";
        let expected = Ok((vec!["topics".to_owned()], vec!["t".to_owned()]));
        assert_eq!(check(&format!("{here} --topic t")), expected);
        assert_eq!(check(&format!("{here} --entity-type topics --entity-name t")), expected);
        let defaults = Ok((vec!["brokers".to_owned()], vec![String::new()]));
        assert_eq!(check(&format!("{here} --broker-defaults")), defaults);
        assert_eq!(check(&format!("{here} --entity-type brokers --entity-default")), defaults);
        assert_eq!(check(here), Err("At least one entity type must be specified".to_owned()));
        let expected = "The entity name for brokers must be a valid integer broker id, but it is: x";
        assert_eq!(check(&format!("{here} --broker x")), Err(expected.to_owned()));
    }
}
