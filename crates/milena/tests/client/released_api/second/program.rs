//! Runs the added API against a broker and a cluster.

use std::time::Duration;

use milena::testing::{Broker, Cluster};
use milena_client::admin::{
    Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType, NewTopic, QuotaEntity, ScramMechanism,
};
use milena_client::{AcknowledgeType, AcknowledgementMode, Client, Environment, Error, Record, TopicPartition};
use milena_protocol::Message;
use milena_protocol::messages::ListGroupsResponse;
use milena_records::{AnyBatch, Decompressor, any_batches};
use tokio::net::TcpStream;

use crate::common::await_topic;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_released_program_uses_a_share_group_on_a_cluster() -> Result<(), Error> {
    let mut cluster = Cluster::options().set("log.retention.ms", "-1").start_cluster(3);
    let environment =
        Environment::default().connector(|host, port| TcpStream::connect((host, port))).wall_clock(|| 1000).seed(1);
    let client = Client::builder().bootstrap_servers(&cluster.bootstrap_servers()).build_with(environment)?;
    let admin = client.admin();
    admin.create_topics(vec![NewTopic { partitions: Some(1), ..NewTopic::named("jobs") }], false).await?.remove(0).1?;
    await_topic(&client, "jobs", true).await;
    admin.alter_share_offsets("workers", &[(TopicPartition::new("jobs", 0), 0)]).await?.remove(0).1?;
    let producer = client.producer().auto_create_topics(false).build()?;
    producer.send(&Record::to("jobs").value("job")).await?.await?;
    cluster.stop(3);
    assert!(cluster.data_dir(3).join(".kafka_cleanshutdown").exists());

    let builder = client.share_consumer().group_id("workers").acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut worker = builder.build()?;
    worker.subscribe(["jobs"])?;
    for (count, outcome) in [(1, AcknowledgeType::Release), (2, AcknowledgeType::Accept)] {
        let records = worker.poll(TIMEOUT).await?.expect("the record arrives");
        assert_eq!(Vec::from_iter(records.iter().map(|it| (it.timestamp, it.value))), [(1000, Some(&b"job"[..]))]);
        assert_eq!(records.delivery_count(0), Some(count));
        worker.acknowledge_all(&records, outcome)?;
        worker.commit().await.remove(0).1?;
    }
    assert_eq!(admin.describe_any_group("workers").await?.members[0].id, worker.member_id());
    assert_eq!(admin.share_offsets("workers").await?[0].1.lag, Some(0));
    worker.close(TIMEOUT).await
}

#[tokio::test]
async fn a_released_program_administers_users_acls_and_quotas() -> Result<(), Error> {
    let broker = Broker::options()
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS")
        .start();
    let admin = Client::builder().bootstrap_servers(&broker.bootstrap_servers()).build()?.admin();
    admin.set_scram_credential("alice", ScramMechanism::Sha256, "secret", 4096).await?;
    assert_eq!(admin.list_scram_credentials().await?[0].user, "alice");
    admin.delete_scram_credential("alice", ScramMechanism::Sha256).await?;

    let acl = Acl {
        resource_type: AclResourceType::TOPIC,
        resource_name: "jobs".into(),
        pattern_type: AclPatternType::PREFIXED,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: AclOperation::READ,
        permission: AclPermission::ALLOW,
    };
    let acls = vec![acl.clone()];
    admin.create_acls(acls.clone()).await?.remove(0).1?;
    assert_eq!(admin.describe_acls(&AclFilter::default()).await?, acls);
    assert_eq!(admin.delete_acls(vec![acl.into()]).await?.remove(0).1?, acls);

    let alice = QuotaEntity::from([("user".into(), Some("alice".into()))]);
    admin.alter_client_quotas(&alice, &[("producer_byte_rate", Some(1024.0))], false).await?;
    assert_eq!(admin.describe_client_quotas(&alice).await?[&alice]["producer_byte_rate"], 1024.0);
    Ok(())
}

#[test]
fn a_released_program_reads_legacy_messages_and_error_codes() {
    // Offset 7 in format 0, with no key and the value `v`.
    let bytes = b"\0\0\0\0\0\0\0\x07\0\0\0\x0f\xd2\x0c\xbf\xf5\0\0\xff\xff\xff\xff\0\0\0\x01v";
    let Some(Ok(AnyBatch::Legacy(message))) = any_batches(bytes).next() else { panic!("no legacy message") };
    message.verify_crc().unwrap();
    let mut decompressor = Decompressor::new(1 << 20);
    let record = message.records(&mut decompressor).unwrap().next().unwrap().unwrap();
    assert_eq!((record.offset, record.key, record.value), (7, None, Some(&b"v"[..])));

    let mut codes = Vec::new();
    ListGroupsResponse { error_code: 15, ..Default::default() }.for_each_error_code(&mut |code| codes.push(code));
    assert_eq!(codes, [15]);
}
