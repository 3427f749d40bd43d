//! Names the source's state that a mirror does not carry, for each row of the [inventory](crate::inventory).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join, join_all};
use milena_client::admin::{
    AclFilter, AclResourceType, ConfigResource, ConfigSource, QuotaEntity, ResourceType, TransactionFilter,
};
use milena_client::{Admin, Error};
use milena_config::{mirror, policy};
use milena_protocol::ErrorCode;

use super::Plan;
use crate::inventory::{Kind, Row, TABLE};
use crate::mirror::Report;
use crate::policies::{self, BrokerKeys};
use crate::{SCHEMAS_TOPIC, abbreviate, acls, throttle};

/// A broker that is down must not hold up the plan.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Groups in one DescribeConfigs request.
const DESCRIBED_AT_ONCE: usize = 500;

/// Each item of a kind in one line, with its values. Equal lines in two clusters stand for equal state.
type Items = Result<BTreeSet<String>, Error>;

/// Adds a warning for each kind of which the source has items that the target lacks. No failure is an obstacle, because
/// a mirror needs none of these rights.
pub(super) async fn check(target: &Admin, source: &Admin, plan: &mut Plan) {
    let [target, source] = [target, source].map(|admin| admin.within(TIMEOUT));
    let surveys = TABLE.iter().map(|row| Box::pin(missing(&target, &source, plan, row.kind)));
    let surveys = join_all(surveys).await;

    for (row, missing) in TABLE.iter().zip(surveys) {
        match missing {
            Ok(items) if items.is_empty() => {}
            Ok(items) => plan.warnings.push(warning(row, &items)),
            Err(_) => plan.unlisted.push(row.name),
        }
    }

    let hidden = hidden_groups(&source, &plan.groups).await;
    if !hidden.is_empty() {
        let remedy = "grant it, or set them here with `milena config set group`";
        let groups = abbreviate(hidden);
        plan.warnings.push(format!(
            "the source denies DescribeConfigs on group {groups}, so no group config is copied for them; {remedy}"
        ));
    }
}

fn warning(row: &Row, items: &BTreeSet<String>) -> String {
    let remedy = match row.kind {
        Kind::Acls => "--acls copies all but those on the cluster, and `milena acl add` creates any",
        Kind::Schemas => "select that topic, or register them here",
        _ => row.mirror.remedy().unwrap_or_default(),
    };
    format!("{} are not copied, and the source has {}; {remedy}", row.name, abbreviate(items))
}

async fn missing(target: &Admin, source: &Admin, plan: &Plan, kind: Kind) -> Items {
    // The same name in both clusters says nothing about these.
    if matches!(kind, Kind::Schemas | Kind::TransactionalIds) {
        return left_out(source, plan, kind).await;
    }
    let (theirs, ours) = join(left_out(source, plan, kind), left_out(target, plan, kind)).await;
    Ok(&theirs? - &ours.unwrap_or_default())
}

/// A cluster's items of a kind that the mirror of this plan would not carry.
async fn left_out(admin: &Admin, plan: &Plan, kind: Kind) -> Items {
    let items = match kind {
        Kind::Policies => policies(admin, plan).await,
        Kind::Acls => uncopied_acls(admin, plan).await,
        Kind::Users => {
            admin.list_scram_credentials().await.map(|all| all.into_iter().map(|it| it.user).collect::<BTreeSet<_>>())
        }
        Kind::DelegationTokens => {
            let tokens = admin.describe_delegation_tokens(None).await;
            tokens.map(|all| all.iter().map(|it| format!("{} of {}", it.id, it.owner)).collect::<BTreeSet<_>>())
        }
        Kind::Quotas => quotas(admin).await,
        Kind::Schemas => schemas(admin, plan).await,
        Kind::TransactionalIds => {
            let listed = admin.list_transactions(&TransactionFilter::default()).await;
            listed.map(|all| all.into_iter().map(|it| it.id).collect::<BTreeSet<_>>())
        }
        Kind::BrokerConfigs => broker_configs(admin).await,
        Kind::ClientMetrics => subscriptions(admin).await,
        Kind::Mirrors => mirrors(admin).await,
        // The plan has the topics, their configs and the groups elsewhere.
        Kind::Topics | Kind::TopicConfigs | Kind::GroupConfigs | Kind::GroupOffsets | Kind::ShareState => {
            Ok(BTreeSet::new())
        }
        Kind::ProducerIds | Kind::Nodes => Ok(BTreeSet::new()),
    };

    let is_off = |code| matches!(code, ErrorCode::SECURITY_DISABLED | ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED);
    items.or_else(|error| if error.code().is_some_and(is_off) { Ok(BTreeSet::new()) } else { Err(error) })
}

async fn policies(admin: &Admin, plan: &Plan) -> Items {
    let broker = admin.describe_cluster().await?.brokers.first().map(|it| it.id).unwrap_or_default();
    let mut lines = BTreeSet::new();
    if let Ok(keys) = BrokerKeys::read(admin, broker).await {
        for policy in keys.policies().all() {
            let selection = ["topics", "exclude"].into_iter().filter_map(|setting| {
                let key = policy::key(&policy.name, setting);
                Some(format!(" {setting}={}", keys.dynamic.get(&key).or(keys.statics.get(&key))?))
            });
            lines.insert(policies::summary(policy) + &String::from_iter(selection));
        }
        return Ok(lines);
    }

    // A login without rights on the cluster still sees the policies of its topics.
    let names = Vec::from_iter(plan.topics.iter().map(|it| it.topic.name.clone()));
    for of_topic in policies::of_topics(admin, &names).await?.values() {
        lines.extend(of_topic.all().iter().map(policies::summary));
    }
    Ok(lines)
}

async fn uncopied_acls(admin: &Admin, plan: &Plan) -> Items {
    let on_cluster = AclFilter { resource_type: AclResourceType::CLUSTER, ..Default::default() };
    let filter = if plan.mirror.copies_acls { on_cluster } else { AclFilter::default() };
    Ok(admin.describe_acls(&filter).await?.iter().map(acls::label).collect())
}

async fn quotas(admin: &Admin) -> Items {
    let mut lines = BTreeSet::new();
    for (entity, values) in admin.describe_client_quotas(&QuotaEntity::new()).await? {
        let parts = entity.iter().map(|(part, name)| format!("{part} {}", name.as_deref().unwrap_or("default")));
        let entity = Vec::from_iter(parts).join(" and ");
        lines.extend(values.iter().map(|(key, value)| format!("{key}={value} for {entity}")));
    }
    Ok(lines)
}

async fn schemas(admin: &Admin, plan: &Plan) -> Items {
    // If it is selected and skipped, the plan says why, and a resync rejoins it.
    if plan.topics.iter().any(|it| it.topic.name == SCHEMAS_TOPIC) {
        return Ok(BTreeSet::new());
    }
    let topics = admin.list_topics().await?.into_iter().filter(|topic| topic.name == SCHEMAS_TOPIC);
    Ok(topics.map(|topic| format!("the topic {}", topic.name)).collect())
}

/// The dynamic ones. Those in a properties file are no state of the cluster.
async fn broker_configs(admin: &Admin) -> Items {
    let default = ConfigResource { kind: ResourceType::Broker, name: String::new() };
    let brokers = admin.describe_cluster().await?.brokers.into_iter().map(|broker| throttle::broker(broker.id));

    let mut lines = BTreeSet::new();
    for (_, entries) in admin.describe_configs(brokers.chain([default]).collect(), false).await? {
        for entry in entries? {
            let is_dynamic = matches!(entry.source, ConfigSource::DynamicBroker | ConfigSource::DynamicDefaultBroker);
            if is_dynamic && !policy::is_key(&entry.name) && !mirror::is_key(&entry.name) {
                lines.insert(entry.value.map_or(entry.name.clone(), |value| format!("{}={value}", entry.name)));
            }
        }
    }
    Ok(lines)
}

async fn subscriptions(admin: &Admin) -> Items {
    match admin.list_config_resources(ResourceType::ClientMetrics).await {
        Err(Error::UnsupportedVersion { .. }) => Ok(BTreeSet::new()),
        listed => Ok(listed?.into_iter().map(|resource| resource.name).collect::<BTreeSet<_>>()),
    }
}

/// A promoted mirror copies nothing, like the one that a failover leaves.
async fn mirrors(admin: &Admin) -> Items {
    let mirrors = Report::read_metadata(admin).await?.mirrors.into_values().map(|mirror| mirror.settings);
    Ok(mirrors.filter(|it| !it.is_promoted).map(|it| format!("{} of cluster {}", it.name, it.cluster_id)).collect())
}

/// The groups whose configs the login may not read.
async fn hidden_groups(source: &Admin, groups: &[String]) -> Vec<String> {
    let mut hidden = Vec::new();
    for ids in groups.chunks(DESCRIBED_AT_ONCE) {
        let resources = ids.iter().map(|id| ConfigResource { kind: ResourceType::Group, name: id.clone() });
        let Ok(described) = source.describe_configs(resources.collect(), false).await else { break };
        for (resource, entries) in described {
            if entries.is_err_and(|error| error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)) {
                hidden.push(resource.name);
            }
        }
    }
    hidden
}
