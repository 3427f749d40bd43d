//! The gauges of each partition, and their sums for the broker.

use milena_metadata::{Image, PartitionSet};
use milena_metrics::{Exposition, Labels};
use milena_replica::metrics::lock_deadline;
use milena_replica::partition::Partition;
use milena_replica::replicas::Topics;
use milena_types::BrokerId;

/// One replica, read once for all gauges.
struct Row {
    labels: Labels,
    is_leader: bool,
    is_reassigning: bool,
    is_durable: bool,
    replicas: i64,
    /// As in Kafka, 0 on a follower.
    isr: i64,
    /// The replicas without those that a reassignment adds.
    replication_factor: i64,
    min_isr: i64,
    start: i64,
    last_stable: i64,
    high_watermark: i64,
    end: i64,
    lag: i64,
    /// Bytes, segments and producers; `None` if the log stays locked.
    log: Option<[i64; 3]>,
}

impl Row {
    fn read(replica: &Partition, assigned: &milena_metadata::Partition, topic: &Labels, out: &Exposition) -> Self {
        let log = replica.try_log_until(lock_deadline(out));
        let log = log.map(|log| {
            [log.size() as i64, log.segment_base_offsets().count() as i64, log.producer_table().len() as i64]
        });
        let (is_leader, replicas) = (replica.is_leader(), assigned.replicas.len());
        Self {
            labels: topic.with("partition", replica.index),
            is_leader,
            is_reassigning: !assigned.adding_replicas.is_empty() || !assigned.removing_replicas.is_empty(),
            is_durable: replica.settings().log.is_durable,
            replicas: replicas as i64,
            isr: if is_leader { assigned.isr.len() as i64 } else { 0 },
            replication_factor: replicas.saturating_sub(assigned.adding_replicas.len()) as i64,
            min_isr: replica.settings().min_isr.min(replicas) as i64,
            start: replica.log_start_offset().0,
            last_stable: replica.last_stable_offset().0,
            high_watermark: replica.high_watermark().0,
            end: replica.log_end_offset().0,
            lag: replica.traffic().follower_lag(),
            log,
        }
    }

    /// 1 if this replica leads and the condition holds.
    fn leads(&self, condition: bool) -> Option<i64> {
        Some(i64::from(self.is_leader && condition))
    }
}

type Value = fn(&Row) -> Option<i64>;

const UNDER_REPLICATED: Value = |it| it.leads(it.isr < it.replication_factor);
const UNDER_MIN_ISR: Value = |it| it.leads(it.isr < it.min_isr);
const AT_MIN_ISR: Value = |it| it.leads(it.isr == it.min_isr);

const BY_PARTITION: [(&str, &str, Value); 12] = [
    ("kafka_log_log_size", "Bytes in the log.", |it| Some(it.log?[0])),
    ("kafka_log_log_numlogsegments", "Segments of the log.", |it| Some(it.log?[1])),
    ("kafka_log_log_logstartoffset", "Log start offset.", |it| Some(it.start)),
    ("kafka_log_log_logendoffset", "Log end offset.", |it| Some(it.end)),
    ("kafka_cluster_partition_underreplicated", "1 on the leader if the ISR lacks a replica.", UNDER_REPLICATED),
    ("kafka_cluster_partition_underminisr", "1 on the leader below min.insync.replicas.", UNDER_MIN_ISR),
    ("kafka_cluster_partition_atminisr", "1 on the leader at min.insync.replicas.", AT_MIN_ISR),
    ("kafka_cluster_partition_insyncreplicascount", "Size of the ISR, on the leader.", |it| Some(it.isr)),
    ("kafka_cluster_partition_replicascount", "Replicas, on the leader.", |it| Some(it.replicas * it.leads(true)?)),
    ("kafka_cluster_partition_laststableoffsetlag", "Records behind an open transaction.", |it| {
        Some(it.high_watermark - it.last_stable)
    }),
    ("kafka_topic_partition_current_offset", "The leader's high watermark.", |it| {
        it.is_leader.then_some(it.high_watermark)
    }),
    ("kafka_topic_partition_oldest_offset", "The leader's log start offset.", |it| it.is_leader.then_some(it.start)),
];

const SUMS: [(&str, &str, Value); 7] = [
    ("partitioncount", "Online replicas.", |_| Some(1)),
    ("leadercount", "Partitions that this broker leads.", |it| it.leads(true)),
    ("underreplicatedpartitions", "Led partitions whose ISR lacks a replica.", UNDER_REPLICATED),
    ("underminisrpartitioncount", "Led partitions below min.insync.replicas.", UNDER_MIN_ISR),
    ("atminisrpartitioncount", "Led partitions at min.insync.replicas.", AT_MIN_ISR),
    ("reassigningpartitions", "Led partitions that are being reassigned.", |it| it.leads(it.is_reassigning)),
    ("produceridcount", "Producer states in all logs.", |it| Some(it.log?[2])),
];

pub(super) fn collect(image: &Image, hosted: &Topics, id: BrokerId, out: &mut Exposition) {
    let mut rows = Vec::new();
    for topic in hosted.iter() {
        let Some(known) = image.topics().get_by_id(topic.identity.id) else { continue };
        let labels = Labels::new("topic", &known.name);
        rows.extend(topic.partitions().filter_map(|it| Some(Row::read(it, known.partition(it.index)?, &labels, out))));
    }
    for (name, help, value) in BY_PARTITION {
        out.gauge(name, help).integers(rows.iter().filter_map(|row| Some((&row.labels, value(row)?))));
    }
    for (name, help, value) in SUMS {
        out.gauge(&format!("kafka_server_replicamanager_{name}"), help)
            .value(rows.iter().filter_map(value).sum::<i64>());
    }
    out.gauge("milena_log_unsynced_replicas", "Replicas that acknowledge before a sync.")
        .value(rows.iter().filter(|row| !row.is_durable).count());
    out.gauge("kafka_server_replicamanager_offlinereplicacount", "Assigned replicas without a usable log.")
        .value(image.topics().partitions_in(PartitionSet::OnBroker(id)).count().saturating_sub(rows.len()));
    out.gauge("kafka_server_replicafetchermanager_maxlag", "Most records that a follower lacked after its last fetch.")
        .sample(&Labels::new("clientId", "Replica"), rows.iter().map(|row| row.lag).max().unwrap_or(0));
}
