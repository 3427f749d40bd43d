//! Dynamic configs of topics, brokers, groups and client metrics, as set by `ConfigRecord`s. Their meaning, defaults
//! and validation are in the config definitions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_protocol::ErrorCode;
use milena_types::BrokerId;
use rpds::RedBlackTreeMapSync;

/// A config resource type, as Kafka's numeric id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResourceType(pub i8);

impl ConfigResourceType {
    /// A topic, by name.
    pub const TOPIC: Self = Self(2);
    /// A broker by id, or every broker when the name is empty.
    pub const BROKER: Self = Self(4);
    /// A broker's loggers.
    pub const BROKER_LOGGER: Self = Self(8);
    /// A client metrics subscription.
    pub const CLIENT_METRICS: Self = Self(16);
    /// A group.
    pub const GROUP: Self = Self(32);

    /// Requires an operation on a resource of this type. Brokers, loggers and client metrics belong to the cluster.
    ///
    /// # Errors
    /// The `AUTHORIZATION_FAILED` code of the topic, group or cluster.
    pub fn authorize(self, caller: &Caller, operation: Operation, name: &str) -> Result<(), ErrorCode> {
        match self {
            Self::TOPIC => caller.topic(operation, name).map(drop),
            Self::GROUP => caller.group(operation, name).map(drop),
            _ => caller.cluster(operation).map(drop),
        }
    }

    /// Kafka's name of the type; `UNKNOWN` for any other id.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TOPIC => "TOPIC",
            Self::BROKER => "BROKER",
            Self::BROKER_LOGGER => "BROKER_LOGGER",
            Self::CLIENT_METRICS => "CLIENT_METRICS",
            Self::GROUP => "GROUP",
            _ => "UNKNOWN",
        }
    }
}

/// A resource that can be configured.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResource {
    /// The resource type.
    pub kind: ConfigResourceType,
    /// The resource name. Empty for the default of the type.
    pub name: String,
}

impl ConfigResource {
    /// A topic.
    pub fn topic(name: &str) -> Self {
        Self { kind: ConfigResourceType::TOPIC, name: name.to_owned() }
    }

    /// One broker.
    pub fn broker(id: BrokerId) -> Self {
        Self { kind: ConfigResourceType::BROKER, name: id.to_string() }
    }

    /// The cluster-wide broker default.
    pub fn default_broker() -> Self {
        Self { kind: ConfigResourceType::BROKER, name: String::new() }
    }

    /// A group.
    pub fn group(id: &str) -> Self {
        Self { kind: ConfigResourceType::GROUP, name: id.to_owned() }
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConfigResource(type={}, name='{}')", self.kind.name(), self.name)
    }
}

/// Names and values set on one resource, ascending by name.
pub type ConfigMap = BTreeMap<String, String>;

/// All dynamic configs. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configs {
    resources: RedBlackTreeMapSync<ConfigResource, Arc<ConfigMap>>,
}

impl Configs {
    /// The configs set on a resource, or `None` if there are none.
    pub fn get(&self, resource: &ConfigResource) -> Option<&Arc<ConfigMap>> {
        self.resources.get(resource)
    }

    /// The configs set on a topic, or `None` if there are none.
    pub fn topic(&self, name: &str) -> Option<&Arc<ConfigMap>> {
        self.get(&ConfigResource::topic(name))
    }

    /// The cluster-wide configs, or `None` if there are none.
    pub fn cluster(&self) -> Option<&ConfigMap> {
        self.get(&ConfigResource::default_broker()).map(|configs| &**configs)
    }

    /// One value set on a resource.
    pub fn value(&self, resource: &ConfigResource, name: &str) -> Option<&str> {
        self.get(resource)?.get(name).map(String::as_str)
    }

    /// All resources that have configs, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (&ConfigResource, &Arc<ConfigMap>)> {
        self.resources.iter()
    }

    /// The configs of each resource of one type.
    pub fn of_kind(&self, kind: ConfigResourceType) -> impl Iterator<Item = &Arc<ConfigMap>> {
        let from = self.resources.range(ConfigResource { kind, name: String::new() }..);
        from.take_while(move |(resource, _)| resource.kind == kind).map(|(_, configs)| configs)
    }

    pub(crate) fn set(&mut self, resource: &ConfigResource, name: &str, value: Option<&str>) {
        if !self.resources.contains_key(resource) {
            self.resources.insert_mut(resource.clone(), Arc::default());
        }
        // Only the first change after a clone of the image copies the map.
        let entries = Arc::make_mut(self.resources.get_mut(resource).expect("the resource was inserted"));
        match value {
            Some(value) => entries.insert(name.to_owned(), value.to_owned()),
            None => entries.remove(name),
        };
        if entries.is_empty() {
            self.resources.remove_mut(resource);
        }
    }

    pub(crate) fn remove(&mut self, resource: &ConfigResource) -> bool {
        self.resources.remove_mut(resource)
    }
}
