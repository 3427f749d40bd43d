//! The broker: API registry, handlers, partitions, wiring.

/// The authorized operations reported to clients.
pub mod authorized_operations;
/// Automatic topic creation.
pub mod auto_topics;
/// Node startup and shutdown.
pub mod broker;
/// The threads that compact logs.
pub mod cleaner;
/// The cluster as a client of one listener sees it.
pub mod cluster_view;
/// The thread that owns the metadata log.
pub mod controller;
/// The hosted group and transaction coordinators.
pub mod coordinators;
/// Requests that the controller handles.
pub mod decided;
/// Routes frames to handlers.
pub mod dispatch;
/// Follow-up work after a feature upgrade.
pub mod features;
/// Fetch sessions (KIP-227).
pub mod fetch_sessions;
/// Fsyncs logs in the background.
pub mod flusher;
/// One file for each API.
pub mod handlers;
/// Log levels, by the names of Kafka's loggers.
pub mod log_levels;
/// Background checkpoints, retention and file deletion.
pub mod maintenance;
/// Copies logs between log directories.
pub mod mover;
/// One partition that this broker hosts.
pub mod partition;
/// Producer ids, from blocks that the controller allocates.
pub mod producer_ids;
/// The metadata image as requests see it.
pub mod published;
/// Applies metadata changes to the hosted partitions and dynamic settings.
pub mod publisher;
/// Requests that wait for a partition to change.
pub mod purgatory;
/// The one table of APIs.
pub mod registry;
/// Reports log directory changes to the controller.
pub mod replica_directories;
/// The partitions hosted here, by topic.
pub mod replicas;
/// A request as handlers receive it.
pub mod request;
/// One log line for each request.
pub mod request_log;
/// Deletes segments that are past retention.
pub mod retention;
/// The services available to handlers.
pub mod services;
/// Per-connection state.
pub mod session;
/// Converts configuration to the settings of the lower layers.
pub mod settings;
/// The log directories: where partitions are put, opened, checkpointed and deleted.
pub mod storage;
/// Threads for blocking disk I/O and long-running work.
pub mod thread_pool;
/// Threads whose failure is fatal to the node.
mod vital;

#[cfg(test)]
mod test_image;
#[cfg(test)]
mod test_partitions;
