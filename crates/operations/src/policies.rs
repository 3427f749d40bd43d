//! Reads topic policies. A Kafka broker reports none.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigChange, ConfigSource};
use milena_client::{Admin, Error, Target, check};
use milena_config::Overrides;
use milena_config::alter::Resource;
use milena_config::policy::{self, Policies, Policy, QUERY_KEY, Violation};
use milena_ordered::CollectOrdered;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};

use crate::throttle;

/// Resources in one DescribeConfigs request, which keeps the response small.
const MAX_RESOURCES: usize = 500;

/// The policies of each topic that has any. This needs DescribeConfigs on the topic, and no right on the cluster.
pub async fn of_topics(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Policies>, Error> {
    let described = describe(admin, Target::Any, Resource::Topic, names, &[QUERY_KEY]).await?;
    let parsed = described.into_iter().map(|(name, rules)| (name, Policies::parse(&[&rules])));
    Ok(parsed.filter(|(_, policies)| !policies.all().is_empty()).collect_map())
}

/// The policies of one topic, as far as they can be read.
pub async fn of_topic(admin: &Admin, name: &str) -> Policies {
    of_topics(admin, &[name.to_owned()]).await.unwrap_or_default().remove(name).unwrap_or_default()
}

/// The protection for which DeleteRecords has failed, whose response has no message.
pub async fn explain_kept_records(admin: &Admin, topic: &str, error: &Error) -> Option<Violation> {
    if error.code() != Some(ErrorCode::POLICY_VIOLATION) {
        return None;
    }
    of_topic(admin, topic).await.check_record_deletion(topic).err()
}

/// The topics that lose their protection by these changes of the cluster's defaults.
pub async fn unprotected_by(admin: &Admin, changes: &[ConfigChange]) -> Result<Vec<String>, Error> {
    let edits = Vec::from_iter(changes.iter().filter_map(|change| match change {
        ConfigChange::Set(name, value) if policy::is_key(name) => Some((name, Some(value))),
        ConfigChange::Delete(name) if policy::is_key(name) => Some((name, None)),
        _ => None,
    }));
    if edits.is_empty() {
        return Ok(Vec::new());
    }

    let Some(broker) = admin.describe_cluster().await?.brokers.first().map(|it| it.id) else { return Ok(Vec::new()) };
    let mut keys = BrokerKeys::read(admin, broker).await?;
    let before = keys.policies();
    for (name, value) in edits {
        keys.dynamic.remove(name);
        keys.dynamic.extend(value.map(|value| (name.clone(), value.clone())));
    }
    let after = keys.policies();

    let names = admin.list_topics().await?.into_iter().map(|topic| topic.name);
    Ok(names.filter(|name| before.check_deletion(name).is_err() && after.check_deletion(name).is_ok()).collect())
}

/// A policy's name and rules in one line.
pub fn summary(policy: &Policy) -> String {
    let rules = Vec::from_iter(policy.rules.iter().map(|(setting, value)| format!("{setting}={value}")));
    format!("{}: {}", policy.name, rules.join(" "))
}

/// The keys of policies as one broker has them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BrokerKeys {
    /// Those of its properties file.
    pub statics: Overrides,
    /// The cluster-wide ones.
    pub dynamic: Overrides,
    /// Those that are stored for this broker alone, and have no effect.
    pub misplaced: Overrides,
    /// Whether it hides their values, as a broker does with keys that it does not know.
    pub are_unknown: bool,
}

impl BrokerKeys {
    /// This needs DescribeConfigs on the cluster.
    pub async fn read(admin: &Admin, broker: i32) -> Result<Self, Error> {
        let mut keys = Self::default();
        for (_, entries) in admin.describe_configs(vec![throttle::broker(broker)], true).await? {
            for entry in entries?.into_iter().filter(|entry| policy::is_key(&entry.name)) {
                keys.are_unknown |= entry.sensitive;
                for synonym in entry.synonyms {
                    let layer = match synonym.source {
                        ConfigSource::StaticBroker => &mut keys.statics,
                        ConfigSource::DynamicDefaultBroker => &mut keys.dynamic,
                        _ => &mut keys.misplaced,
                    };
                    layer.extend(synonym.value.map(|value| (synonym.name, value)));
                }
            }
        }
        Ok(keys)
    }

    /// The policies that the broker enforces.
    pub fn policies(&self) -> Policies {
        Policies::parse(&[&self.statics, &self.dynamic])
    }
}

/// The effective values of `keys`, by resource. Topics that are denied or do not exist are left out.
pub(crate) async fn describe(
    admin: &Admin,
    target: Target<'_>,
    kind: Resource,
    names: &[String],
    keys: &[&str],
) -> Result<BTreeMap<String, Overrides>, Error> {
    const ABSENT: [ErrorCode; 3] = [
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
                resources.push((result.resource_name.to_string(), values.collect_map()));
            }
            Ok(resources)
        });
        described.extend(read.await?);
    }
    Ok(described)
}
