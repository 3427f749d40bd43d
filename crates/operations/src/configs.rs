//! What lists show of topics' configs, and the descriptions of configs.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AclOperation, ConfigEntry, ResourceType, TopicDescription};
use milena_client::{Admin, Error, Target, check};
use milena_config::alter::Resource;
use milena_config::policy::{self, Policies, QUERY_KEY};
use milena_config::{Overrides, definition, documentation, mirror};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_configs_request::DescribeConfigsResource;
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_protocol::messages::{DescribeConfigsRequest, MetadataRequest};

/// Resources in one DescribeConfigs request, which keeps the response small.
const MAX_RESOURCES: usize = 500;
const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";

/// What removes a topic's records, and what prevents that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// Whether `cleanup.policy` has `compact`.
    pub compacts: bool,
    /// Whether it has `delete`.
    pub deletes: bool,
    /// The age at which records are deleted, if any.
    pub retention_ms: Option<i64>,
    /// The size of a partition above which records are deleted, if any.
    pub retention_bytes: Option<i64>,
    /// Whether a policy refuses the topic's deletion.
    pub is_protected: bool,
    /// Whether one refuses the deletion of its records.
    pub keeps_records: bool,
}

impl Cleanup {
    /// Leaves out the topics whose configs the login may not read, without a denial in the log for each.
    pub async fn read(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Self>, Error> {
        let readable = Vec::from_iter(readable(admin, names).await?);
        let keys = [CLEANUP_POLICY, RETENTION_MS, RETENTION_BYTES, QUERY_KEY];
        let described = describe(admin, Target::Any, Resource::Topic, &readable, &keys).await?;
        Ok(described.into_iter().map(|(name, configs)| (name.clone(), Self::of(&name, &configs))).collect())
    }

    fn of(name: &str, configs: &Overrides) -> Self {
        let has = |word| configs.get(CLEANUP_POLICY).is_some_and(|list| list.split(',').any(|it| it.trim() == word));
        let deletes = has("delete");
        let limit = |key| configs.get(key)?.parse().ok().filter(|limit| deletes && (0..i64::MAX).contains(limit));

        let policies = Policies::parse(&[configs]);
        Self {
            compacts: has("compact"),
            deletes,
            retention_ms: limit(RETENTION_MS),
            retention_bytes: limit(RETENTION_BYTES),
            is_protected: policies.check_deletion(name).is_err(),
            keeps_records: policies.check_record_deletion(name).is_err(),
        }
    }
}

/// Whether a topic with these configs is known to keep its tombstones for 14 days. DescribeConfigs shows Kafka's one day.
/// `by_leader` keeps the answers of the brokers, so that each is asked once.
pub async fn extends_tombstones(
    admin: &Admin,
    topic: &TopicDescription,
    configs: &[ConfigEntry],
    by_leader: &mut BTreeMap<i32, bool>,
) -> bool {
    let compacts = |it: &ConfigEntry| it.name == CLEANUP_POLICY && it.value.iter().any(|list| list.contains("compact"));
    let is_unset = |it: &ConfigEntry| it.name == "delete.retention.ms" && it.is_default();
    let applies = !topic.internal && configs.iter().any(compacts) && configs.iter().any(is_unset);
    let Some(leader) = topic.partitions.iter().find_map(|it| it.leader).filter(|_| applies) else { return false };
    if let Some(known) = by_leader.get(&leader) {
        return *known;
    }

    // Kafka and 0.1.3 have neither this setting nor the longer period.
    let key = "milena.log.retention.from.write";
    let described = describe(admin, Target::Broker(leader), Resource::Broker, &[leader.to_string()], &[key]).await;
    let extends = described.is_ok_and(|brokers| brokers.values().any(|it| it.contains_key(key)));
    *by_leader.entry(leader).or_insert(extends)
}

/// The effective values of `keys`, by resource. Those that are denied or do not exist are left out.
pub(crate) async fn describe(
    admin: &Admin,
    target: Target<'_>,
    kind: Resource,
    names: &[String],
    keys: &[&str],
) -> Result<BTreeMap<String, Overrides>, Error> {
    const ABSENT: [ErrorCode; 4] = [
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::INVALID_TOPIC_EXCEPTION,
    ];

    let mut described = BTreeMap::new();
    for names in names.chunks(MAX_RESOURCES) {
        let resources = names.iter().map(|name| DescribeConfigsResource {
            resource_type: kind.code(),
            resource_name: name.into(),
            configuration_keys: Some(keys.iter().map(|key| (*key).into()).collect()),
        });
        let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
        let read = admin.client().call(target, &request).read(|response| {
            let mut resources = Vec::new();
            for result in response.results.iter().filter(|result| !ABSENT.contains(&ErrorCode(result.error_code))) {
                check(result.error_code, result.error_message.as_deref())?;
                let values =
                    result.configs.iter().filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
                resources.push((result.resource_name.to_string(), values.collect::<BTreeMap<_, _>>()));
            }
            Ok(resources)
        });
        described.extend(read.await?);
    }
    Ok(described)
}

async fn readable(admin: &Admin, names: &[String]) -> Result<BTreeSet<String>, Error> {
    let mut readable = BTreeSet::new();
    // A request has a limit on the topics that it names.
    for names in names.chunks(10_000) {
        let topics = names.iter().map(|name| MetadataRequestTopic { name: Some(name.into()), ..Default::default() });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            include_topic_authorized_operations: true,
            ..Default::default()
        };
        let read = admin.client().call(Target::Any, &request).read(|response| {
            let right = 1 << AclOperation::DESCRIBE_CONFIGS.0;
            let allowed = response.topics.iter().filter(|topic| topic.topic_authorized_operations & right != 0);
            Ok(Vec::from_iter(allowed.filter_map(|topic| Some(topic.name.as_ref()?.to_string()))))
        });
        readable.extend(read.await?);
    }
    Ok(readable)
}

/// One line about a config of a topic or a broker, if Milena has one.
pub fn description(kind: ResourceType, name: &str) -> Option<String> {
    let catalog = if kind == ResourceType::Topic { definition::topic() } else { definition::broker() };
    documentation::written_line(catalog.get(name)?)
}

/// Whether a config holds a policy or a mirror's state, which are not changed for one topic or broker.
pub fn is_managed(name: &str) -> bool {
    policy::is_key(name) || mirror::is_key(name)
}
