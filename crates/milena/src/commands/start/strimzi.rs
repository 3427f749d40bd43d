//! The names that Strimzi's dashboards have for some metrics.

/// Prefixes as Strimzi's rules for the JMX exporter spell them. The first match applies.
const EXPORTER_PREFIXES: [(&str, &str); 5] = [
    ("kafka_server_raft_metrics_current_state_info", "kafka_server_raftmetrics_current_state"),
    ("kafka_server_raft_metrics_", "kafka_server_raftmetrics_"),
    ("kafka_server_raft_channel_metrics_", "kafka_server_raftchannelmetrics_"),
    ("kafka_server_broker_metadata_metrics_", "kafka_server_brokermetadatametrics_"),
    ("kafka_network_socketserver_networkprocessoravgidle", "kafka_network_socketserver_networkprocessoravgidle_"),
];

/// The counters on the dashboard for Strimzi's metrics reporter, which keeps the `PerSec` of Kafka's names.
const REPORTER_METERS: [&str; 8] = [
    "kafka_controller_controllerstats_uncleanleaderelections",
    "kafka_server_brokertopicmetrics_bytesin",
    "kafka_server_brokertopicmetrics_bytesout",
    "kafka_server_brokertopicmetrics_failedfetchrequests",
    "kafka_server_brokertopicmetrics_failedproducerequests",
    "kafka_server_brokertopicmetrics_messagesin",
    "kafka_server_brokertopicmetrics_totalfetchrequests",
    "kafka_server_brokertopicmetrics_totalproducerequests",
];

/// The other names of a metric.
pub(super) fn aliases(name: &str) -> Vec<String> {
    let exporter =
        EXPORTER_PREFIXES.iter().find_map(|(own, other)| Some(format!("{other}{}", name.strip_prefix(own)?)));
    let reporter = match name.strip_suffix("_total") {
        Some(meter) if REPORTER_METERS.contains(&meter) => Some(format!("{meter}persec_total")),
        Some(count) if count.starts_with("kafka_server_raft_channel_metrics_") => Some(count.to_owned()),
        _ => None,
    };
    exporter.into_iter().chain(reporter).collect()
}
