//! A pure Rust client for Apache Kafka and Milena.
//!
//! [`Client`] is a cheap handle to a cluster's connections and cached metadata. Everything else is built on it. It
//! needs a tokio runtime with I/O and time enabled. It runs one task per connection, and one during a metadata refresh.
//! A [`Producer`] adds one task. A [`Consumer`] adds one while it commits offsets and two while it is a member of a
//! group. A [`ShareConsumer`] adds one for heartbeats and one per request in flight.
//!
//! ```no_run
//! use milena_client::{Client, Target};
//! use milena_client::protocol::messages::ListGroupsRequest;
//!
//! # async fn example() -> Result<(), milena_client::Error> {
//! let client = Client::builder().bootstrap_servers("localhost:9092").client_id("example").build()?;
//! let groups = client
//!     .call(Target::Any, &ListGroupsRequest::default())
//!     .read(|response| {
//!         milena_client::check(response.error_code, None)?;
//!         Ok(response.groups.iter().map(|group| group.group_id.to_string()).collect::<Vec<_>>())
//!     })
//!     .await?;
//! println!("{groups:?}");
//! client.close(std::time::Duration::from_secs(5)).await;
//! # Ok(())
//! # }
//! ```
//!
//! `examples/` has a program for each main use. Run them in this order: `admin`, `produce`, `consume`, `transaction`.
//!
//! The client logs through `tracing`, with spans for connections, calls, producers and group members. It reports
//! metrics through the `metrics` crate. To collect them, install a recorder, such as a Prometheus exporter, before
//! building the client. Each metric has the label `client_id`. The names are Kafka's, prefixed with `kafka_` and the
//! metric group. Times are in milliseconds. Throttle times cover only throttled responses.
//!
//! | counters, gauges and histograms | begin with |
//! |---|---|
//! | `connection_creation_total`, `connection_close_total`, `request_total`, `response_total`, `outgoing_byte_total`, `incoming_byte_total`, `request_latency_ms`, `throttle_time_ms` | `kafka_client_` |
//! | `record_send_total`, `record_retry_total`, `record_error_total`, `batch_split_total`, `buffer_exhausted_total`, `buffer_available_bytes`, `batch_size`, `records_per_request`, `compression_rate`, `record_queue_time_ms`, `produce_throttle_time_ms` | `kafka_producer_` |
//! | `records_consumed_total`, `bytes_consumed_total`, `fetch_total`, `fetch_size`, `fetch_throttle_time_ms`, and `records_lag` with the labels `topic` and `partition` too, 0 for a partition that is not read any more | `kafka_consumer_` |
//!
//! Brokers from Apache Kafka 2.1 on are supported. A call that needs a newer broker fails with [`Error::UnsupportedVersion`].
//!
//! Settings use Kafka's names and defaults; see [`ClientBuilder`]. All operations fail with [`Error`], and
//! [`Error::is_retriable`] indicates whether a retry can succeed. Every future may be dropped at any time: a request or
//! record that it has not sent by then is not sent. Dropping a [`Delivery`] or the future of [`Transaction::commit`]
//! cancels nothing.

/// Tasks that are aborted on drop.
mod abort_on_drop;
/// Administration of a cluster.
pub mod admin;
/// Exponential backoff.
mod backoff;
/// One request and its retries.
mod call;
/// The client handle and its shared state.
mod client;
/// The settings that all parts of a client share.
mod config;
/// One connection to a broker.
mod connection;
/// The connection pool.
mod connections;
/// Consuming records, standalone or in a group.
mod consumer;
/// Coordinator lookup and caching.
mod coordinators;
/// Requests in the form that older brokers understand.
mod downgrade;
/// The network, wall clock and random seed.
mod environment;
/// The error type.
mod error;
#[cfg(test)]
mod failover_tests;
/// Cached cluster metadata.
mod metadata;
/// Client metrics.
mod metrics;
/// Producing records, including transactions.
mod producer;
/// Parsers for Kafka property values.
mod settings;
#[cfg(test)]
mod test_peer;
/// A topic name and partition index.
mod topic_partition;
/// Regular expressions for topics.
mod topic_pattern;

pub use admin::{Admin, CommittedOffset};
pub use call::{Call, Target};
pub use client::Client;
pub use config::ClientBuilder;
pub use connection::{ApiVersions, Connection, Pending, Reply};
pub use consumer::{
    AcknowledgeType, AcknowledgementMode, AcquireMode, Assignor, Commit, Consumer, ConsumerBuilder, ConsumerRecord,
    ConsumerRecordIter, ConsumerRecords, GroupProtocol, IsolationLevel, OffsetReset, RebalanceListener, SeekTo,
    ShareConsumer, ShareConsumerBuilder, ShareRecords,
};
pub use coordinators::CoordinatorKind;
pub use environment::Environment;
pub use error::{Corruption, Error, check};
pub use metadata::{Broker, Metadata, Partition, Topic};
pub use milena_protocol as protocol;
pub use milena_records::{Compression, Headers, TimestampType};
pub use milena_rpc::AuthenticationCause;
#[doc(hidden)]
pub use producer::ProducerIdAndEpoch;
pub use producer::{
    Acks, Delivery, GroupMetadata, Header, Partitioner, Producer, ProducerBuilder, Record, RecordMetadata, RoundRobin,
    Transaction, partition_of_key,
};
pub use topic_partition::TopicPartition;
pub use topic_pattern::TopicPattern;
