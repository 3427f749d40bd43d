//! kafka_exporter's metrics of the cluster's metadata. Dashboards add them up, so only one broker reports each series: a
//! partition's leader, or without one, the unfenced broker with the lowest id.

use milena_metadata::{Image, Partition, PartitionSet};
use milena_metrics::{Exposition, Labels};
use milena_peers::metadata_cache::MetadataCache;
use milena_types::BrokerId;

type Value = fn(&Partition) -> i64;

const BY_PARTITION: [(&str, &str, Value); 5] = [
    ("kafka_topic_partition_leader", "The leader's id, or -1.", |it| BrokerId::to_wire(it.leader).into()),
    ("kafka_topic_partition_replicas", "Assigned replicas.", |it| it.replicas.len() as i64),
    ("kafka_topic_partition_in_sync_replica", "Size of the ISR.", |it| it.isr.len() as i64),
    ("kafka_topic_partition_leader_is_preferred", "1 if the first replica leads.", |it| {
        (it.leader.as_ref() == it.replicas.first()).into()
    }),
    ("kafka_topic_partition_under_replicated_partition", "1 if the ISR lacks an assigned replica.", |it| {
        (it.isr.len() < it.replicas.len()).into()
    }),
];

pub(super) fn collect(image: &Image, metadata: &MetadataCache, out: &mut Exposition) {
    let id = metadata.node.id;
    let unfenced = || image.cluster().brokers().filter(|it| !it.fenced).map(|it| it.id);
    out.gauge("kafka_brokers", "Unfenced brokers.").value(unfenced().count());
    if let Some(own) = metadata.inter_broker_endpoint(id).filter(|_| unfenced().any(|it| it == id)) {
        let host = if own.host.contains(':') { format!("[{}]", own.host) } else { own.host };
        out.gauge("kafka_broker_info", "1 for this broker while it is unfenced.")
            .sample(&Labels::new("address", format_args!("{host}:{}", own.port)).with("id", id), 1);
    }
    let led = image.topics().partitions_in(PartitionSet::OnBroker(id)).filter(|(.., it)| it.leader == Some(id));
    let leaderless = (unfenced().min() == Some(id)).then(|| image.topics().partitions_in(PartitionSet::Leaderless));
    let mut counts = out.gauge("kafka_topic_partitions", "Partitions, on the broker that reports the first.");
    let mut rows = Vec::new();
    for (topic, index, partition) in led.chain(leaderless.into_iter().flatten()) {
        let labels = Labels::new("topic", &topic.name);
        if index == 0 {
            counts.sample(&labels, topic.partitions.len());
        }
        rows.push((labels.with("partition", index), partition));
    }
    for (name, help, value) in BY_PARTITION {
        out.gauge(name, help).integers(rows.iter().map(|(labels, partition)| (labels, value(partition))));
    }
}
