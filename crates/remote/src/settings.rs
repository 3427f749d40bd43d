//! The static settings of tiered storage. The store is named by a URL, or by the class and the keys of a Kafka plugin.

mod aiven;
mod plugin;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_io::objects::ObjectStore;
use milena_objects::{Directory, Location, OpenError, Variables};
use thiserror::Error;

use crate::layout::Layout;
use plugin::Plugin;

const URL: &str = "milena.remote.storage.url";
const CLASS: &str = "remote.log.storage.manager.class.name";
const LOCAL_CLASS: &str = "org.apache.kafka.server.log.remote.storage.LocalTieredStorage";
const AIVEN_CLASS: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const METADATA_CLASS: &str = "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager";
/// [`Directory::witness`], in the metadata log directory.
const WITNESS_FILE: &str = "remote-storage-directory";

/// Tiered storage cannot run as it is configured. The message has the remedy, and no secret.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// A setting is missing, invalid or not supported.
    #[error("{name}: {reason}")]
    Setting {
        /// Its full name.
        name: String,
        /// The cause and the remedy.
        reason: String,
    },
    /// A command's URL is invalid.
    #[error("{0}")]
    Url(OpenError),
    /// The credentials or the trust store cannot be used.
    #[error("the remote store: {0}")]
    Open(OpenError),
}

fn invalid(name: &str, reason: impl ToString) -> SettingsError {
    SettingsError::Setting { name: name.to_owned(), reason: reason.to_string() }
}

/// The settings that cannot change while a node runs.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The store.
    pub location: Location,
    /// The keys and formats of its objects.
    pub layout: Layout,
    /// The topic `__remote_log_metadata`.
    pub metadata: MetadataSettings,
    /// The time between backups, unless they are off.
    pub backup_interval: Option<Duration>,
    /// Aiven's limit on copies in bytes per second, in addition to Kafka's quota.
    pub max_upload_rate: Option<i64>,
    /// The names of the plugins' keys that nothing reads.
    without_effect: Vec<String>,
}

/// The keys of Kafka's `TopicBasedRemoteLogMetadataManager`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataSettings {
    /// The partition count of a new topic.
    pub partitions: i32,
    /// The replication factor of a new topic.
    pub replication_factor: i16,
    /// The `min.insync.replicas` of a new topic, unless it has the cluster's.
    pub min_isr: Option<i16>,
    /// The `retention.ms` of a new topic.
    pub retention_ms: i64,
    /// How long a write waits to be read back.
    pub consume_wait: Duration,
}

impl MetadataSettings {
    const KAFKA: Self = Self {
        partitions: 50,
        replication_factor: 3,
        min_isr: Some(2),
        retention_ms: -1,
        consume_wait: Duration::from_secs(120),
    };

    /// With a URL, the defaults are those of a cluster that can create its offsets topic.
    fn read(keys: &mut Plugin<'_>, config: &BrokerConfig, has_url: bool) -> Result<Self, SettingsError> {
        let factor = keys.number("remote.log.metadata.topic.replication.factor", 1)?;
        let factor = factor.or(has_url.then(|| config.offsets_topic_replication_factor()));
        let replication_factor = factor.unwrap_or(Self::KAFKA.replication_factor);
        let min_isr = Self::KAFKA.min_isr.filter(|_| replication_factor >= 3);
        let consume_wait_ms = keys.number("remote.log.metadata.consume.wait.ms", 0)?;
        Ok(Self {
            partitions: keys.number("remote.log.metadata.topic.num.partitions", 1)?.unwrap_or(Self::KAFKA.partitions),
            replication_factor,
            min_isr: keys.number("remote.log.metadata.topic.min.isr", 1)?.or(min_isr),
            retention_ms: keys
                .number("remote.log.metadata.topic.retention.ms", -1)?
                .unwrap_or(Self::KAFKA.retention_ms),
            consume_wait: consume_wait_ms.map_or(Self::KAFKA.consume_wait, Duration::from_millis),
        })
    }
}

impl Settings {
    fn new(location: Location, layout: Layout) -> Self {
        Self {
            location,
            layout,
            metadata: MetadataSettings::KAFKA,
            backup_interval: None,
            max_upload_rate: None,
            without_effect: Vec::new(),
        }
    }

    /// The store that a command names.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn from_url(url: &str) -> Result<Self, SettingsError> {
        Ok(Self::new(url.parse().map_err(SettingsError::Url)?, Layout::default()))
    }

    /// A node's settings, or `None` without tiered storage. A controller needs only the switch. It does no I/O.
    ///
    /// # Errors
    /// The first setting that is missing, invalid or not supported.
    pub fn from_config(config: &BrokerConfig) -> Result<Option<Self>, SettingsError> {
        let url = config.milena_remote_storage_url().filter(|url| !url.is_empty());
        if !config.remote_log_storage_system_enable() || (!config.is_broker() && url.is_none()) {
            return Ok(None);
        }
        if config.remote_log_metadata_manager_class_name() != Some(METADATA_CLASS) {
            return Err(invalid(
                "remote.log.metadata.manager.class.name",
                format!("Milena supports only {METADATA_CLASS}"),
            ));
        }
        let mut store_keys = Plugin::new(config, config.remote_log_storage_manager_impl_prefix());
        let mut metadata_keys = Plugin::new(config, config.remote_log_metadata_manager_impl_prefix());
        let mut settings = Self::of_store(url, config.remote_log_storage_manager_class_name(), &mut store_keys)?;
        match &mut settings.location {
            Location::Directory(directory) => {
                directory.witness = Some(Path::new(config.metadata_log_dir()).join(WITNESS_FILE));
            }
            Location::Bucket(bucket) if config.milena_remote_instance_credentials_enable() => {
                bucket.set("instance_credentials", "true").map_err(SettingsError::Open)?;
            }
            Location::Bucket(_) => {}
        }
        settings.metadata = MetadataSettings::read(&mut metadata_keys, config, url.is_some())?;
        settings.backup_interval = Some(config.milena_remote_backup_interval()).filter(|interval| !interval.is_zero());
        settings.without_effect = store_keys.unread().chain(metadata_keys.unread()).collect();
        Ok(Some(settings))
    }

    fn of_store(url: Option<&str>, class: Option<&str>, keys: &mut Plugin<'_>) -> Result<Self, SettingsError> {
        match (url, class) {
            (Some(url), None) => Self::from_url(url).map_err(|error| invalid(URL, error)),
            (None, Some(LOCAL_CLASS)) => local_tiered_storage(keys),
            (None, Some(AIVEN_CLASS)) => aiven::settings(keys),
            (Some(_), Some(_)) => {
                Err(invalid(URL, format!("{CLASS} names a store too; keep the one that has the data")))
            }
            (None, Some(_)) => Err(invalid(
                CLASS,
                format!(
                    "Milena loads no Java plugins, and has only {AIVEN_CLASS} and {LOCAL_CLASS} built in; for a new store, set {URL} instead"
                ),
            )),
            (None, None) => Err(invalid(
                "remote.log.storage.system.enable",
                format!("no store is named; set {URL}, such as s3://bucket/prefix, or {CLASS}"),
            )),
        }
    }

    /// Opens the store with the variables of this process. It sends no request, so the store may be down.
    ///
    /// # Errors
    /// The credentials or the trusted certificates are missing or malformed.
    pub fn open(&self) -> Result<Arc<dyn ObjectStore>, SettingsError> {
        if !self.without_effect.is_empty() {
            tracing::warn!("without effect: {}", self.without_effect.join(", "));
        }
        self.location.open(&Variables::of_process()).map_err(SettingsError::Open)
    }
}

fn local_tiered_storage(keys: &mut Plugin<'_>) -> Result<Settings, SettingsError> {
    if keys.flag("delete.enable")? == Some(false) {
        return Err(
            keys.invalid("delete.enable", "Milena always deletes expired segments; remove it, and raise the retention")
        );
    }
    if keys.text("transferer.class").is_some() {
        return Err(keys.invalid("transferer.class", "Milena loads no Java plugins; remove it to copy files unchanged"));
    }
    let root = Path::new(keys.required("dir")?).join("kafka-tiered-storage");
    Ok(Settings::new(Location::Directory(Directory { root, witness: None }), Layout::LocalTieredStorage))
}

#[cfg(test)]
mod tests;
