//! The baseline server's handlers for metadata and administration.

use anyhow::{Context, Result, bail, ensure};

use super::cluster::{CONTROLLER, Cluster, Message, broker_id};
use super::handlers::Request;
use super::log::{Log, Node};
use super::transactions;
use crate::messages::api;
use crate::wire::Put;

/// API, oldest version, newest version.
const VERSIONS: [(i16, i16, i16); 11] = [
    (api::PRODUCE, 9, 13),
    (api::FETCH, 12, 13),
    (api::METADATA, 12, 12),
    (api::API_VERSIONS, 0, 3),
    (api::CREATE_TOPICS, 7, 7),
    (api::DELETE_TOPICS, 6, 6),
    (api::INIT_PRODUCER_ID, 4, 4),
    (api::FIND_COORDINATOR, 4, 4),
    (api::END_TXN, 5, 5),
    (api::DESCRIBE_LOG_DIRS, 2, 2),
    (api::ALTER_PARTITION_REASSIGNMENTS, 0, 0),
];

pub(super) fn api_versions(out: &mut Vec<u8>, version: i16) {
    out.i16(0);
    if version >= 3 {
        out.compact_len(VERSIONS.len());
    } else {
        out.i32(VERSIONS.len() as i32);
    }
    for (key, oldest, newest) in VERSIONS {
        out.i16(key);
        out.i16(oldest);
        out.i16(newest);
        if version >= 3 {
            out.no_tags();
        }
    }
    if version >= 1 {
        out.i32(0); // throttle, ms
    }
    if version >= 3 {
        out.no_tags();
    }
}

pub(super) fn metadata(mut request: Request<'_>, out: &mut Vec<u8>, log: &Log, cluster: &Cluster) -> Result<()> {
    out.no_tags();
    out.i32(0); // throttle, ms
    out.compact_len(cluster.peers.len());
    for node in 0..cluster.peers.len() {
        put_broker(out, cluster, node);
        out.compact_null(); // rack
        out.no_tags();
    }
    out.compact_str("floor"); // cluster id
    out.i32(1); // controller
    let topics = request.body.compact_len()?.unwrap_or(0);
    out.compact_len(topics);
    for _ in 0..topics {
        request.body.uuid()?;
        let name = request.body.compact_str()?;
        request.body.skip_tags()?;
        metadata_topic(name, out, log);
    }
    out.no_tags();
    Ok(())
}

fn metadata_topic(name: &str, out: &mut Vec<u8>, log: &Log) {
    const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    let topic = log.named(name);
    let partitions = topic.and_then(|topic| log.describe(topic)).map_or(&[][..], |(_, partitions)| partitions);
    out.i16(if topic.is_some() { 0 } else { UNKNOWN_TOPIC_OR_PARTITION });
    out.compact_str(name);
    out.raw(&topic.map(Log::id).unwrap_or_default());
    out.i8(0); // internal
    out.compact_len(partitions.len());
    for (index, partition) in (0..).zip(partitions) {
        let replicas = &partition.replicas[..];
        let isr = if partition.is_in_sync { replicas } else { &replicas[..1] };
        out.i16(0);
        out.i32(index);
        out.i32(broker_id(replicas[0])); // leader
        out.i32(0); // leader epoch
        for nodes in [replicas, isr, &[]] {
            // replicas, in-sync replicas, offline replicas
            out.compact_len(nodes.len());
            nodes.iter().for_each(|&node| out.i32(broker_id(node)));
        }
        out.no_tags();
    }
    out.i32(i32::MIN); // authorized operations
    out.no_tags();
}

pub(super) fn create_topics(mut request: Request<'_>, out: &mut Vec<u8>, log: &mut Log) -> Result<()> {
    let count = request.body.compact_len()?;
    if count != Some(1) {
        bail!("the floor creates one topic per request");
    }
    let name = request.body.compact_str()?;
    let partitions = request.body.i32()?.max(1) as usize;
    let replicas = request.body.i16()?.max(1);
    let topic = log.create_topic(name, partitions, replicas as usize)?;
    out.no_tags();
    out.i32(0); // throttle, ms
    out.compact_len(1);
    out.compact_str(name);
    out.raw(&Log::id(topic));
    out.i16(0);
    out.compact_null(); // message
    out.i32(partitions as i32);
    out.i16(replicas);
    out.compact_len(0); // configs
    out.no_tags();
    out.no_tags();
    Ok(())
}

pub(super) fn delete_topics(mut request: Request<'_>, out: &mut Vec<u8>, log: &mut Log) -> Result<()> {
    out.no_tags();
    out.i32(0); // throttle, ms
    let topics = request.body.compact_len()?.unwrap_or(0);
    out.compact_len(topics);
    for _ in 0..topics {
        let name = request.body.compact_str()?;
        let id = request.body.uuid()?;
        request.body.skip_tags()?;
        log.delete_topic(name)?;
        out.compact_str(name);
        out.raw(&id);
        out.i16(0);
        out.compact_null(); // message
        out.no_tags();
    }
    out.no_tags();
    Ok(())
}

/// Adds or removes followers of one topic. Each leader notifies the controller when they have caught up.
pub(super) fn reassign(
    mut request: Request<'_>,
    out: &mut Vec<u8>,
    log: &mut Log,
    cluster: &mut Cluster,
) -> Result<()> {
    let body = &mut request.body;
    body.i32()?; // timeout
    ensure!(body.compact_len()? == Some(1), "the floor reassigns one topic per request");
    let name = body.compact_str()?;
    let topic = log.named(name).context("unknown topic")?;
    let count = body.compact_len()?.unwrap_or(0);
    out.no_tags();
    out.i32(0); // throttle, ms
    out.i16(0);
    out.compact_null(); // message
    out.compact_len(1);
    out.compact_str(name);
    out.compact_len(count);
    for _ in 0..count {
        let index = body.i32()?;
        let replicas = (0..body.compact_len()?.unwrap_or(0)).map(|_| cluster.read_node(body));
        let replicas = replicas.collect::<Result<Vec<_>>>()?;
        body.skip_tags()?;
        let id = (topic, index as usize);
        let partition = log.partition(id).context("unknown partition")?;
        ensure!(replicas.first() == partition.replicas.first(), "the floor does not move leaders");
        partition.is_in_sync = cluster.node != CONTROLLER;
        if replicas[0] == cluster.node {
            cluster.send_after(vec![(id, partition.len)], CONTROLLER, Message::InSync(id));
        }
        log.assign(id, replicas)?;
        out.i32(index);
        out.i16(0);
        out.compact_null(); // message
        out.no_tags();
    }
    out.no_tags();
    out.no_tags();
    Ok(())
}

/// Reports the file sizes of one topic.
pub(super) fn describe_log_dirs(mut request: Request<'_>, out: &mut Vec<u8>, log: &Log) -> Result<()> {
    ensure!(request.body.compact_len()? == Some(1), "the floor describes one topic per request");
    let topic = log.named(request.body.compact_str()?);
    let (name, partitions) = topic.and_then(|topic| log.describe(topic)).context("unknown topic")?;
    out.no_tags();
    out.i32(0); // throttle, ms
    out.compact_len(1);
    out.i16(0);
    out.compact_str("floor-log");
    out.compact_len(1);
    out.compact_str(name);
    out.compact_len(partitions.len());
    for (index, partition) in (0..).zip(partitions) {
        out.i32(index);
        out.i64(partition.file.metadata()?.len() as i64);
        out.i64(0); // offset lag
        out.i8(0); // future replica
        out.no_tags();
    }
    out.no_tags();
    out.no_tags();
    out.no_tags();
    Ok(())
}

pub(super) fn find_coordinator(mut request: Request<'_>, out: &mut Vec<u8>, cluster: &Cluster) -> Result<()> {
    ensure!(request.body.i8()? == 1, "the floor has no groups");
    ensure!(request.body.compact_len()? == Some(1), "the floor finds one coordinator per request");
    let id = request.body.compact_str()?;
    out.no_tags();
    out.i32(0); // throttle, ms
    out.compact_len(1);
    out.compact_str(id);
    put_broker(out, cluster, cluster.coordinator(transactions::key(id.as_bytes())));
    out.i16(0);
    out.compact_null(); // message
    out.no_tags();
    out.no_tags();
    Ok(())
}

fn put_broker(out: &mut Vec<u8>, cluster: &Cluster, node: Node) {
    let peer = &cluster.peers[node];
    out.i32(broker_id(node));
    out.compact_str(&peer.host);
    out.i32(i32::from(peer.addr.port()));
}
