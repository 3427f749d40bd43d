//! The settings that give a server a store, and the objects in it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use milena_testkit::objects::{BUCKET, REGION, S3_KEY, S3_SECRET};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;

use crate::storage::listed;

/// The topic that describes the remote segments.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";
pub(super) const ENABLE: &str = "remote.log.storage.system.enable";
/// With these, a segment is copied and deleted locally within a second.
pub(super) const SHORT_INTERVALS: [(&str, &str); 3] = [
    ("remote.log.manager.task.interval.ms", "250"),
    ("log.retention.check.interval.ms", "250"),
    ("log.initial.task.delay.ms", "250"),
];

/// Kafka's `LocalTieredStorage` in `dir`, for a cluster of this many brokers.
pub fn directory(options: Options, dir: &Path, brokers: usize) -> Result<Options> {
    let jars = match options.kind() {
        Kind::Kafka(_) => Tool::KafkaTiered.find()?,
        // Milena accepts the setting, but loads no jar.
        Kind::Milena(_) => PathBuf::from("/opt/tiered-storage"),
    };
    Ok(plugin(options, "org.apache.kafka.server.log.remote.storage.LocalTieredStorage", brokers)
        .set("remote.log.storage.manager.class.path", &format!("{}/*", jars.display()))
        .set("rsm.config.dir", &dir.display().to_string()))
}

/// The settings that every plugin of Kafka needs.
pub(super) fn plugin(options: Options, class: &str, brokers: usize) -> Options {
    with_short_intervals(options)
        .set(ENABLE, "true")
        .set("remote.log.storage.manager.class.name", class)
        .set("remote.log.metadata.manager.listener.name", "PLAINTEXT")
        .set("rlmm.config.remote.log.metadata.topic.num.partitions", "5")
        .set("rlmm.config.remote.log.metadata.topic.min.isr", &brokers.div_ceil(2).to_string())
        .set("rlmm.config.remote.log.metadata.topic.replication.factor", &brokers.to_string())
}

/// Milena's own setting for the S3 server, or its proxy, at `addr`.
pub fn s3(options: Options, addr: SocketAddr) -> Options {
    let variables = [format!("AWS_ACCESS_KEY_ID={S3_KEY}"), format!("AWS_SECRET_ACCESS_KEY={S3_SECRET}")];
    url(options, &s3_url(addr), &variables)
}

pub(super) fn s3_url(addr: SocketAddr) -> String {
    format!("s3://{BUCKET}/cluster?endpoint=http://{addr}&region={REGION}")
}

/// The server gets no other variables, so that it cannot see the credentials or the proxy of the machine.
pub(super) fn url(options: Options, url: &str, [name, secret]: &[String; 2]) -> Options {
    with_short_intervals(options).set("milena.remote.storage.url", url).under(&["env", "-i", name, secret])
}

fn with_short_intervals(options: Options) -> Options {
    SHORT_INTERVALS.into_iter().fold(options, |options, (key, value)| options.set(key, value))
}

/// Starts a server for `test`, and keeps its directory if that fails.
pub(super) fn with_server<T>(options: Options, test: impl FnOnce(&mut Server) -> Result<T>) -> Result<T> {
    let mut server = options.start()?;
    test(&mut server).with_context(|| {
        server.keep();
        format!("{} in {}", server.kind().name(), server.dir().display())
    })
}

/// The sorted objects of a topic in a directory store or in a bucket of MinIO, in either layout.
pub fn objects(dir: &Path, topic_id: &str) -> Vec<PathBuf> {
    // The server may remove a directory during the scan.
    let entries = listed(dir).unwrap_or_default().into_iter();
    let found =
        entries.flat_map(|path| if start_offset(&path).is_some() { vec![path] } else { objects(&path, topic_id) });
    found.filter(|path| path.to_string_lossy().contains(topic_id)).collect()
}

/// Waits until the topic has objects for exactly the segments with these start offsets.
pub(super) fn await_segments(dir: &Path, topic_id: &str, expected: &[i64]) -> Result<()> {
    let read = || {
        let mut offsets: Vec<_> = objects(dir, topic_id).iter().filter_map(|path| start_offset(path)).collect();
        offsets.dedup();
        Ok(offsets)
    };
    poll(&format!("the remote segments {expected:?}"), read, |offsets| offsets == expected).map(drop)
}

fn start_offset(object: &Path) -> Option<i64> {
    object.file_name()?.to_str()?.get(..20)?.parse().ok()
}
