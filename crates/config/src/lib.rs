//! Kafka's configuration: definitions, files, environment, validation, description.
//!
//! | module | contents |
//! |---|---|
//! | [`definition`] | key definitions (type, default, validator, update mode) and the catalogs from `data/*.tsv` |
//! | [`value`], [`validator`] | text to typed value, Kafka's rules and messages |
//! | [`properties`], [`environment`], [`settings`] | `server.properties`, `KAFKA_*`, flags; precedence; suggestions for misspelled names |
//! | [`providers`] | `config.providers`: values taken from files and environment variables |
//! | [`secrets`] | hiding keys and passwords in messages |
//! | [`broker`] | the node's effective configuration with typed getters and its cross-checks |
//! | [`dynamic`] | which broker keys may change at runtime, and to which values |
//! | [`effect`] | which settings have no effect, and which dynamic changes are rejected for that reason |
//! | [`hidden`] | static settings that a dynamic config overrides |
//! | [`topic`], [`group`], [`group_key`], [`client_metrics`], [`quota`], [`logger`] | the other resources' configurations |
//! | [`mirror`] | the keys that hold the state of mirrors and their topics |
//! | [`policy`] | topic policies: their keys, and the changes that they refuse |
//! | [`alter`] | SET, DELETE, APPEND, SUBTRACT as pure functions, for the controller |
//! | [`describe`] | DescribeConfigs entries, independent of the wire format |
//! | [`documentation`] | one line per key, and the page `docs/reference/configuration.md` |

pub mod alter;
pub mod broker;
mod broker_key;
mod change;
pub mod client_metrics;
pub mod definition;
pub mod describe;
pub mod documentation;
pub mod dynamic;
pub mod effect;
pub mod enforcement;
pub mod environment;
mod error;
pub mod group;
pub mod group_key;
pub mod hidden;
pub mod logger;
pub mod mirror;
mod name_filter;
pub mod policy;
pub mod properties;
pub mod providers;
pub mod quota;
pub mod secrets;
pub mod settings;
pub mod suggest;
pub mod topic;
pub mod validator;
pub mod value;

pub use broker::BrokerConfig;
pub use error::{AlterError, ConfigError};
pub use settings::Settings;
pub use topic::TopicConfig;

/// The overrides of one resource: names and raw values, as stored in ConfigRecords.
pub type Overrides = std::collections::BTreeMap<String, String>;
