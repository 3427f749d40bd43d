//! The metadata image as a tree, with the paths and texts that Kafka's shell shows.

use std::collections::BTreeMap;

use milena_cli::java_text::double;
use milena_client::admin::{AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_config::broker::SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
use milena_config::secrets::HIDDEN;
use milena_kafka_tools::VERSION;
use milena_metadata::{
    Acl, Broker, Controller, DelegationToken, Endpoint, Image, LeaderRecoveryState, METADATA_VERSION, Partition,
    QuotaEntity, Topic, VersionRange,
};
use milena_types::{BrokerId, Offset};

use super::tree::{Node, directory, file};
use crate::secrets::redact_config;

pub(super) fn root(image: &Image, shows_secrets: bool) -> Node {
    let scram = |mechanism| scram(image, mechanism, shows_secrets);
    let brokers = directory(image.cluster().brokers().map(|it| (it.id, broker(it))));
    let controllers = directory(image.cluster().controllers().map(|it| (it.id, controller(it))));
    let next_producer_id = if image.next_producer_id() > 0 { image.next_producer_id() } else { -1 };
    let parts = directory([
        ("acls", directory([("byId", directory(image.acls().iter().map(|(id, it)| (id, acl(it)))))])),
        ("clientQuotas", quotas(image)),
        ("cluster", directory([("brokers", brokers), ("controllers", controllers)])),
        ("configs", configs(image, shows_secrets)),
        ("delegationToken", directory(image.delegation_tokens().iter().map(|(id, it)| (id, token(id, it))))),
        ("features", features(image)),
        ("producerIds", directory([("nextProducerId", file(next_producer_id))])),
        ("provenance", provenance(image)),
        ("scram", directory([("SCRAM-SHA-256", scram(1)), ("SCRAM-SHA-512", scram(2))])),
        ("topics", topics(image)),
    ]);
    directory([("image", parts), ("local", directory([("commitId", file("unknown")), ("version", file(VERSION))]))])
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

fn acl(acl: &Acl) -> Node {
    file(format!(
        "StandardAcl[resourceType={}, resourceName={}, patternType={}, principal={}, host={}, operation={}, \
         permissionType={}]",
        AclResourceType(acl.resource_type),
        acl.resource_name,
        AclPatternType(acl.pattern_type),
        acl.principal,
        acl.host,
        AclOperation(acl.operation),
        AclPermission(acl.permission_type),
    ))
}

fn quotas(image: &Image) -> Node {
    directory(image.client_quotas().iter().map(|(entity, values)| {
        (entity_name(entity), directory(values.iter().map(|(key, value)| (key, file(double(*value))))))
    }))
}

fn entity_name(entity: &QuotaEntity) -> String {
    let parts = entity.iter().map(|(kind, name)| {
        let name = name.as_deref().unwrap_or("<default>").replace('\\', r"\\").replace('(', r"\(").replace(')', r"\)");
        format!("{}({name})", if kind == "client-id" { "clientId" } else { kind })
    });
    Vec::from_iter(parts).join("_")
}

fn broker(broker: &Broker) -> Node {
    file(format!(
        "BrokerRegistration(id={}, epoch={}, incarnationId={}, {}, rack={}, fenced={}, inControlledShutdown={}, \
         isMigratingZkBroker={}, directories=[{}], cordonedDirectories={})",
        broker.id,
        broker.epoch,
        broker.incarnation_id,
        listeners_and_features(&broker.listeners, &broker.features),
        optional(broker.rack.as_deref()),
        broker.fenced,
        broker.in_controlled_shutdown,
        broker.is_migrating_zk_broker,
        join(&broker.directories),
        broker.cordoned_directories.as_ref().map_or("null".to_owned(), |ids| format!("[{}]", join(ids))),
    ))
}

fn optional(value: Option<&str>) -> String {
    value.map_or("Optional.empty".to_owned(), |value| format!("Optional[{value}]"))
}

fn controller(controller: &Controller) -> Node {
    file(format!(
        "ControllerRegistration(id={}, incarnationId={}, zkMigrationReady={}, {})",
        controller.id,
        controller.incarnation_id,
        controller.zk_migration_ready,
        listeners_and_features(&controller.listeners, &controller.features),
    ))
}

fn listeners_and_features(listeners: &[Endpoint], features: &BTreeMap<String, VersionRange>) -> String {
    let mut listeners = Vec::from_iter(listeners.iter().map(|Endpoint { name, host, port, security_protocol }| {
        let protocol = [Plaintext, Ssl, SaslPlaintext, SaslSsl].into_iter().find(|it| it.id() == *security_protocol);
        let protocol = protocol.map_or("null", |it| it.name());
        format!("Endpoint(listenerName='{name}', securityProtocol={protocol}, host='{host}', port={port})")
    }));
    listeners.sort();
    let features =
        features.iter().map(
            |(name, VersionRange { min, max })| {
                if min == max { format!("{name}: {min}") } else { format!("{name}: {min}-{max}") }
            },
        );
    format!("listeners=[{}], supportedFeatures={{{}}}", join(listeners), join(features))
}

fn configs(image: &Image, shows_secrets: bool) -> Node {
    directory(image.configs().iter().map(|(resource, values)| {
        let separator = if resource.name.is_empty() { "" } else { ":" };
        let values = values.iter().map(|(key, value)| {
            (key, if shows_secrets { file(value) } else { file(redact_config(resource.kind, key, value)) })
        });
        (format!("{}{separator}{}", resource.kind.name(), resource.name), directory(values))
    }))
}

/// The parentheses do not match in Kafka either.
fn token(id: &str, token: &DelegationToken) -> Node {
    file(format!(
        "DelegationTokenDatatokenId={id}(owner={}(tokenRequester={}(renewers={}, issueTimestamp={}, maxTimestamp={}), \
         expiryTimestamp={}",
        token.owner,
        token.requester,
        token.renewers.join(" "),
        token.issue_timestamp,
        token.max_timestamp,
        token.expiration_timestamp,
    ))
}

fn features(image: &Image) -> Node {
    let features = image.features();
    let version = optional(features.has_metadata_version().then(|| features.metadata_version().name()));
    let others = features.iter().filter(|(name, _)| *name != METADATA_VERSION);
    let others = others.map(|(name, level)| (format!("finalized_{name}"), file(level)));
    directory(others.chain([("metadataVersion".to_owned(), file(version))]))
}

fn provenance(image: &Image) -> Node {
    let last = image.provenance();
    let time = jiff::Timestamp::from_millisecond(last.last_contained_timestamp).unwrap_or_default();
    let offset = Offset::to_wire(last.last_contained_offset);
    file(format!("offset {offset}, epoch {}, time {time}[UTC]", last.last_contained_epoch))
}

fn scram(image: &Image, mechanism: i8, shows_secrets: bool) -> Node {
    let text = |bytes: &[u8]| match shows_secrets {
        true => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        false => HIDDEN.to_owned(),
    };
    directory(image.scram().iter().filter(|(kind, ..)| *kind == mechanism).map(|(_, user, credential)| {
        let [salt, stored, server] =
            [&credential.salt, &credential.stored_key, &credential.server_key].map(|it| text(it));
        let keys = format!("salt={salt}, storedKey={stored}, serverKey={server}");
        (user, file(format!("ScramCredentialData({keys}, iterations={})", credential.iterations)))
    }))
}

fn topics(image: &Image) -> Node {
    let all = Vec::from_iter(image.topics().iter().map(|it| (it, topic(it))));
    directory([
        ("byId", directory(all.iter().map(|(topic, node)| (topic.id, node.clone())))),
        ("byName", directory(all.iter().map(|(topic, node)| (&topic.name, node.clone())))),
    ])
}

fn topic(topic: &Topic) -> Node {
    let partitions = topic.partitions.iter().enumerate().map(|(index, it)| (index.to_string(), partition(it)));
    directory(partitions.chain([("id".to_owned(), file(topic.id)), ("name".to_owned(), file(&topic.name))]))
}

fn partition(partition: &Partition) -> Node {
    file(format!(
        "PartitionRegistration(replicas=[{}], directories=[{}], isr=[{}], removingReplicas=[{}], addingReplicas=[{}], \
         elr=[{}], lastKnownElr=[{}], leader={}, leaderRecoveryState={}, leaderEpoch={}, partitionEpoch={})",
        join(&partition.replicas),
        join(&partition.directories),
        join(&partition.isr),
        join(&partition.removing_replicas),
        join(&partition.adding_replicas),
        join(&partition.eligible_leader_replicas),
        join(&partition.last_known_elr),
        BrokerId::to_wire(partition.leader),
        match partition.leader_recovery_state {
            LeaderRecoveryState::Recovered => "RECOVERED",
            LeaderRecoveryState::Recovering => "RECOVERING",
        },
        partition.leader_epoch,
        partition.partition_epoch,
    ))
}
