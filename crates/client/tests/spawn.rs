//! Checks that every future of the client can be spawned on a multi-threaded runtime. The test passes if it compiles.

#![allow(unreachable_pub)] // Nothing of a test is reachable.

use std::time::Duration;

use milena_client::admin::{Endpoints, MemberName, TransactionFilter};
use milena_client::protocol::Request;
use milena_client::protocol::messages::MetadataRequest;
use milena_client::{
    Call, Client, CommittedOffset, Consumer, CoordinatorKind, Error, GroupMetadata, Producer, Record, Target,
    TopicPartition, Transaction,
};

fn can_be_spawned<T>(future: impl Future<Output = Result<T, Error>> + Send) {
    drop(future);
}

fn futures_of_a_producer(producer: &Producer, transaction: Transaction, record: &Record<'_>) {
    let (offsets, group) = ([(TopicPartition::new("t", 0), CommittedOffset::at(0))], GroupMetadata::of("g"));
    can_be_spawned(async { producer.send(record).await?.await });
    can_be_spawned(producer.begin());
    can_be_spawned(producer.partitions("t"));
    can_be_spawned(transaction.send(record));
    can_be_spawned(transaction.send_offsets(&offsets, &group));
    can_be_spawned(transaction.commit());
}

fn futures_of_a_consumer(mut consumer: Consumer) {
    can_be_spawned(consumer.recv());
    can_be_spawned(consumer.poll(Duration::ZERO));
    can_be_spawned(consumer.position(&TopicPartition::new("t", 0)));
    can_be_spawned(consumer.commit_sync());
    can_be_spawned(consumer.commit_offsets(&[]));
    can_be_spawned(consumer.committed(&[]));
    can_be_spawned(async { Ok(consumer.beginning_offsets(&[]).await) });
    can_be_spawned(async { Ok(consumer.end_offsets(&[]).await) });
    can_be_spawned(async { Ok(consumer.offsets_for_times(&[]).await) });
    can_be_spawned(consumer.unsubscribe());
    can_be_spawned(consumer.close(Duration::ZERO));
}

fn futures_of_an_administrator(client: &Client) {
    let admin = client.admin();
    can_be_spawned(admin.list_groups(&[], &[]));
    can_be_spawned(admin.describe_groups(&[]));
    can_be_spawned(admin.create_topics(Vec::new(), false));
    can_be_spawned(admin.delete_topics(&[]));
    can_be_spawned(admin.list_topics());
    can_be_spawned(admin.describe_topics(&[]));
    can_be_spawned(admin.list_transactions(&TransactionFilter::default()));
    can_be_spawned(admin.describe_producers(&TopicPartition::new("t", 0), None));
    can_be_spawned(admin.terminate_transaction("x"));
    can_be_spawned(async { Ok(admin.list_offsets(Vec::new()).await) });
    can_be_spawned(async { Ok(admin.delete_records(Vec::new()).await) });
    can_be_spawned(admin.describe_cluster());
    can_be_spawned(admin.describe_endpoints(Endpoints::WithFenced));
    can_be_spawned(admin.describe_configs(Vec::new(), false));
    can_be_spawned(admin.alter_configs(Vec::new(), false));
    can_be_spawned(admin.remove_member("g", &MemberName::Id(String::new())));
    can_be_spawned(admin.committed_offsets("g"));
    can_be_spawned(admin.alter_offsets("g", &[]));
    can_be_spawned(admin.delete_offsets("g", &[]));
    can_be_spawned(admin.alter_reassignments(&std::collections::BTreeMap::new(), false));
    can_be_spawned(admin.list_reassignments());
}

fn futures_of_a_client(client: &Client) {
    can_be_spawned(client.cluster());
    can_be_spawned(client.all_topics());
    can_be_spawned(client.topic("t", false));
    can_be_spawned(client.connection(Target::Any));
    can_be_spawned(client.coordinator(CoordinatorKind::Group, "g"));
}

/// The request is only borrowed, so it need not be `Send`.
fn futures_of_a_call<R: Request + Sync>(client: &Client, request: &R) {
    can_be_spawned(client.call(Target::Any, request).reply());
    can_be_spawned(client.call(Target::Any, request).read(|_| Ok(())));
}

fn shorten<'a>(call: Call<'a, &'static str>) -> Call<'a, &'a str> {
    call
}

#[test]
fn a_call_is_covariant_in_its_request() {
    let _ = shorten;
}

#[test]
fn futures_can_be_spawned() {
    let _ = (futures_of_a_producer, futures_of_a_consumer, futures_of_an_administrator, futures_of_a_client);
    let _ = futures_of_a_call::<MetadataRequest<'_>>;
}
