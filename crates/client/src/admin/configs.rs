//! Configurations of topics, brokers, groups and client metrics.

use std::collections::BTreeMap;

use milena_protocol::messages::ListConfigResourcesRequest;
use milena_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use milena_protocol::messages::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsSynonym};
use milena_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::topics::check_controller;
use super::{Admin, Outcomes};
use crate::call::Target;
use crate::error::{Error, check};

/// The type of a config resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceType {
    /// A topic.
    Topic,
    /// A broker, or the cluster-wide broker default if the name is empty.
    Broker,
    /// The loggers of a broker.
    BrokerLogger,
    /// A client metrics subscription.
    ClientMetrics,
    /// A group.
    Group,
}

impl ResourceType {
    const ALL: [Self; 5] = [Self::Topic, Self::Broker, Self::BrokerLogger, Self::ClientMetrics, Self::Group];

    const fn number(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::BrokerLogger => 8,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    fn from_id(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

/// A resource that has configs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResource {
    /// The resource type.
    pub kind: ResourceType,
    /// The resource name, such as a topic name, broker id or group id.
    pub name: String,
}

impl ConfigResource {
    /// A topic.
    pub fn topic(name: impl Into<String>) -> Self {
        Self { kind: ResourceType::Topic, name: name.into() }
    }

    /// Requests for a broker's configs or loggers must go to that broker.
    fn target(&self) -> Target<'static> {
        match (self.kind, self.name.parse()) {
            (ResourceType::Broker | ResourceType::BrokerLogger, Ok(id)) => Target::Broker(id),
            _ => Target::Any,
        }
    }
}

/// The source of a config value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ConfigSource {
    /// A topic-level override.
    DynamicTopic,
    /// A dynamic config of one broker.
    DynamicBroker,
    /// A dynamic cluster-wide default for all brokers.
    DynamicDefaultBroker,
    /// The broker's properties file.
    StaticBroker,
    /// The built-in default.
    Default,
    /// A broker logger's level.
    DynamicBrokerLogger,
    /// A config of a client metrics subscription.
    ClientMetrics,
    /// A group-level override.
    Group,
    /// A source that this client does not recognize.
    Unknown,
}

impl ConfigSource {
    fn from_id(number: i8) -> Self {
        match number {
            1 => Self::DynamicTopic,
            2 => Self::DynamicBroker,
            3 => Self::DynamicDefaultBroker,
            4 => Self::StaticBroker,
            5 => Self::Default,
            6 => Self::DynamicBrokerLogger,
            7 => Self::ClientMetrics,
            8 => Self::Group,
            _ => Self::Unknown,
        }
    }

    /// Kafka's name, such as `DYNAMIC_TOPIC_CONFIG`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DynamicTopic => "DYNAMIC_TOPIC_CONFIG",
            Self::DynamicBroker => "DYNAMIC_BROKER_CONFIG",
            Self::DynamicDefaultBroker => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::StaticBroker => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::DynamicBrokerLogger => "DYNAMIC_BROKER_LOGGER_CONFIG",
            Self::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
            Self::Group => "DYNAMIC_GROUP_CONFIG",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// The data type of a config value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConfigType {
    /// `true` or `false`.
    Boolean,
    /// A string.
    String,
    /// A 32-bit integer.
    Int,
    /// A 16-bit integer.
    Short,
    /// A 64-bit integer.
    Long,
    /// A floating-point number.
    Double,
    /// A comma-separated list of strings.
    List,
    /// A Java class name.
    Class,
    /// A secret.
    Password,
    /// A type that this client does not recognize.
    Unknown,
}

impl ConfigType {
    fn from_id(number: i8) -> Self {
        match number {
            1 => Self::Boolean,
            2 => Self::String,
            3 => Self::Int,
            4 => Self::Short,
            5 => Self::Long,
            6 => Self::Double,
            7 => Self::List,
            8 => Self::Class,
            9 => Self::Password,
            _ => Self::Unknown,
        }
    }
}

/// A config and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: String,
    /// The value, or `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
    /// Whether the config cannot be changed while the broker runs.
    pub read_only: bool,
    /// Whether the value is sensitive, such as a password.
    pub sensitive: bool,
    /// The data type of the value.
    pub kind: ConfigType,
    /// The values from all sources, highest precedence first. Empty unless requested.
    pub synonyms: Vec<ConfigSynonym>,
}

impl ConfigEntry {
    /// Whether the value is the built-in default.
    pub fn is_default(&self) -> bool {
        self.source == ConfigSource::Default
    }
}

/// The value of a config in one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The config's name in this source.
    pub name: String,
    /// The value in this source.
    pub value: Option<String>,
    /// The source that defines this value.
    pub source: ConfigSource,
}

/// An incremental change to one config. The fields are the config name and the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets the value.
    Set(String, String),
    /// Removes the override.
    Delete(String),
    /// Appends to a list config.
    Append(String, String),
    /// Removes from a list config.
    Subtract(String, String),
}

impl Admin {
    /// Describes the configs of resources. With `synonyms`, each entry also lists its values from all sources.
    ///
    /// # Errors
    /// When a required broker does not respond.
    pub async fn describe_configs(
        &self,
        resources: Vec<ConfigResource>,
        synonyms: bool,
    ) -> Result<Outcomes<ConfigResource, Vec<ConfigEntry>>, Error> {
        let mut found = Vec::new();
        for (target, resources) in by_target(resources) {
            let resource = |resource: &ConfigResource| DescribeConfigsResource {
                resource_type: resource.kind.number(),
                resource_name: resource.name.clone().into(),
                configuration_keys: None,
            };
            let request = DescribeConfigsRequest {
                resources: resources.iter().map(resource).collect(),
                include_synonyms: synonyms,
                include_documentation: false,
            };
            let read = self.client.call(target, &request).read(|response| {
                let described = response.results.iter().map(|result| {
                    let entries = check(result.error_code, result.error_message.as_deref());
                    let kind = ResourceType::from_id(result.resource_type).unwrap_or(ResourceType::Topic);
                    let resource = ConfigResource { kind, name: result.resource_name.to_string() };
                    (resource, entries.map(|()| result.configs.iter().map(entry).collect()))
                });
                Ok(described.collect::<Vec<_>>())
            });
            found.extend(read.await?);
        }
        Ok(found)
    }

    /// Alters configs incrementally. With `validate_only`, only validates the changes.
    ///
    /// # Errors
    /// When a required broker does not respond.
    pub async fn alter_configs(
        &self,
        changes: Vec<(ConfigResource, Vec<ConfigChange>)>,
        validate_only: bool,
    ) -> Result<Outcomes<ConfigResource, ()>, Error> {
        let mut done = Vec::new();
        for (resource, changes) in changes {
            let target = match resource.target() {
                Target::Any => Target::Controller,
                broker => broker,
            };
            let request = IncrementalAlterConfigsRequest {
                resources: vec![AlterConfigsResource {
                    resource_type: resource.kind.number(),
                    resource_name: resource.name.clone().into(),
                    configs: changes.into_iter().map(alterable).collect(),
                }],
                validate_only,
                ..Default::default()
            };
            let read = self.client.call(target, &request).read(|response| {
                check_controller(response.responses.iter().map(|outcome| outcome.error_code))?;
                let mut outcomes = response.responses.iter();
                Ok(outcomes
                    .next()
                    .map_or(Ok(()), |outcome| check(outcome.error_code, outcome.error_message.as_deref())))
            });
            done.push((resource, read.await?));
        }
        Ok(done)
    }

    /// Lists the config resources of one type.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn list_config_resources(&self, kind: ResourceType) -> Result<Vec<ConfigResource>, Error> {
        let request = ListConfigResourcesRequest { resource_types: vec![kind.number()].into() };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, None)?;
            let resources = response.config_resources.iter().filter_map(|resource| {
                let kind = ResourceType::from_id(resource.resource_type)?;
                Some(ConfigResource { kind, name: resource.resource_name.to_string() })
            });
            Ok(resources.collect())
        });
        read.await
    }
}

/// Groups resources into one request that any broker can handle, plus one request per broker that must describe itself.
fn by_target(resources: Vec<ConfigResource>) -> Vec<(Target<'static>, Vec<ConfigResource>)> {
    let mut any = Vec::new();
    let mut brokers = BTreeMap::<i32, Vec<ConfigResource>>::new();
    for resource in resources {
        match resource.target() {
            Target::Broker(id) => brokers.entry(id).or_default().push(resource),
            _ => any.push(resource),
        }
    }
    let any = (!any.is_empty()).then_some((Target::Any, any));
    any.into_iter().chain(brokers.into_iter().map(|(id, resources)| (Target::Broker(id), resources))).collect()
}

fn alterable(change: ConfigChange) -> AlterableConfig<'static> {
    let (config_operation, name, value) = match change {
        ConfigChange::Set(name, value) => (0, name, Some(value)),
        ConfigChange::Delete(name) => (1, name, None),
        ConfigChange::Append(name, value) => (2, name, Some(value)),
        ConfigChange::Subtract(name, value) => (3, name, Some(value)),
    };
    AlterableConfig { name: name.into(), config_operation, value: value.map(Into::into) }
}

fn entry(config: &DescribeConfigsResourceResult<'_>) -> ConfigEntry {
    let synonym = |synonym: &DescribeConfigsSynonym<'_>| ConfigSynonym {
        name: synonym.name.to_string(),
        value: synonym.value.as_deref().map(str::to_owned),
        source: ConfigSource::from_id(synonym.source),
    };
    ConfigEntry {
        name: config.name.to_string(),
        value: config.value.as_deref().map(str::to_owned),
        source: ConfigSource::from_id(config.config_source),
        read_only: config.read_only,
        sensitive: config.is_sensitive,
        kind: ConfigType::from_id(config.config_type),
        synonyms: config.synonyms.iter().map(synonym).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_configs_go_to_that_broker_and_other_resources_to_any() {
        let broker = |name: &str| ConfigResource { kind: ResourceType::Broker, name: name.to_owned() };
        let requested = by_target(vec![broker("2"), ConfigResource::topic("t"), broker(""), broker("2")]);
        let expected = [
            (Target::Any, vec![ConfigResource::topic("t"), broker("")]),
            (Target::Broker(2), vec![broker("2"), broker("2")]),
        ];
        assert_eq!(requested, expected);
    }

    #[test]
    fn config_enums_have_kafkas_ids() {
        for kind in ResourceType::ALL {
            assert_eq!(ResourceType::from_id(kind.number()), Some(kind));
        }
        assert_eq!(ResourceType::from_id(3), None);
    }
}
