//! The I/O of a transaction under KIP-890. The coordinator replicates one record for each leader that adds partitions,
//! one to prepare the commit, and one after the leaders have replicated their markers. The records are placeholders.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::IoSlice;

use anyhow::{Context, Result};

use super::cluster::{Cluster, Message};
use super::handlers::Broker;
use super::log::{Log, Node, PartitionId, Position};
use crate::batch::{self, BatchSpec, Codec, Payload};
use crate::wire::{Put, Reader};

/// About the bytes of key and value in Kafka's records.
const STATE_BYTES: usize = 150;
const MARKER_BYTES: usize = 10;

/// The hash of a transactional id.
pub(super) type Key = usize;

pub(super) fn key(id: &[u8]) -> Key {
    let mut hasher = DefaultHasher::new();
    hasher.write(id);
    hasher.finish() as Key
}

pub(super) struct Transactions {
    /// The partition of the transaction log that this node leads.
    state_log: PartitionId,
    state: Vec<u8>,
    marker: Vec<u8>,
    coordinated: HashMap<Key, Transaction>,
    /// The partitions on this node that need a marker.
    written: HashMap<Key, Vec<PartitionId>>,
}

#[derive(Default)]
struct Transaction {
    /// The leaders that have not written their markers.
    leaders: Vec<Node>,
    is_ending: bool,
    /// Requests of the next transaction, which must follow the markers.
    deferred: Vec<(Node, Message)>,
}

impl Transactions {
    pub(super) fn new(log: &mut Log, cluster: &Cluster) -> Result<Self> {
        let nodes = cluster.peers.len();
        Ok(Self {
            state_log: (log.create_topic("__transaction_state", nodes, nodes.min(3))?, cluster.node),
            state: placeholder(STATE_BYTES)?,
            marker: placeholder(MARKER_BYTES)?,
            coordinated: HashMap::new(),
            written: HashMap::new(),
        })
    }

    pub(super) fn add_partition(&mut self, key: Key, id: PartitionId) {
        self.written.entry(key).or_default().push(id);
    }
}

impl Broker {
    /// On a leader: asks the coordinator to add the partitions of the Produce on connection `client`.
    pub(super) fn verify(&mut self, key: Key, client: usize) {
        self.cluster.send_after(Vec::new(), self.cluster.coordinator(key), Message::AddPartitions(key, client));
    }

    pub(super) fn add_partitions(&mut self, key: Key, leader: Node, client: usize) -> Result<()> {
        let transaction = self.transactions.coordinated.entry(key).or_default();
        if transaction.is_ending {
            transaction.deferred.push((leader, Message::AddPartitions(key, client)));
            return Ok(());
        }
        transaction.leaders.push(leader);
        let added = self.write_state()?;
        self.cluster.send_after(vec![added], leader, Message::PartitionsAdded(client));
        Ok(())
    }

    /// Handles EndTxn, and returns the position that the response waits for.
    pub(super) fn end_transaction(&mut self, mut body: Reader<'_>, out: &mut Vec<u8>) -> Result<Position> {
        let key = key(body.compact_bytes()?);
        let prepared = self.write_state()?;
        let transaction = self.transactions.coordinated.get_mut(&key).context("no open transaction")?;
        transaction.is_ending = true;
        for &leader in &transaction.leaders {
            self.cluster.send_after(vec![prepared], leader, Message::WriteMarkers(key));
        }
        out.no_tags();
        out.i32(0); // throttle, ms
        out.i16(0);
        out.i64(body.i64()?); // producer id
        out.i16(body.i16()?.checked_add(1).unwrap_or(0)); // epoch
        out.no_tags();
        Ok(prepared)
    }

    pub(super) fn write_markers(&mut self, key: Key, coordinator: Node) -> Result<()> {
        let mut partitions = self.transactions.written.remove(&key).unwrap_or_default();
        partitions.retain(|id| self.log.partition(*id).is_some());
        let ends = partitions.into_iter().map(|id| append(&mut self.log, id, &mut self.transactions.marker));
        self.cluster.send_after(ends.collect::<Result<_>>()?, coordinator, Message::MarkersWritten(key));
        Ok(())
    }

    pub(super) fn on_markers_written(&mut self, key: Key, leader: Node) -> Result<()> {
        let Some(transaction) = self.transactions.coordinated.get_mut(&key) else { return Ok(()) };
        transaction.leaders.retain(|node| *node != leader);
        if transaction.leaders.is_empty() {
            let completed = self.write_state()?;
            self.cluster.send_after(vec![completed], self.cluster.node, Message::Completed(key));
        }
        Ok(())
    }

    pub(super) fn on_completed(&mut self, key: Key) {
        self.cluster.inbox.extend(self.transactions.coordinated.remove(&key).unwrap_or_default().deferred);
    }

    fn write_state(&mut self) -> Result<Position> {
        append(&mut self.log, self.transactions.state_log, &mut self.transactions.state)
    }
}

/// Appends a batch of one record, and returns its end.
fn append(log: &mut Log, id: PartitionId, bytes: &mut [u8]) -> Result<Position> {
    let partition = log.partition(id).context("unknown partition")?;
    let offset = partition.take_offsets(1, bytes.len());
    let end = partition.accepted;
    batch::set_base_offset(bytes, offset);
    log.append(id, &[(offset, IoSlice::new(bytes))])?;
    Ok((id, end))
}

/// A batch of one record.
pub(super) fn placeholder(record_bytes: usize) -> Result<Vec<u8>> {
    let spec = BatchSpec {
        record_bytes,
        batch_bytes: 0,
        records: Some(1),
        codec: Codec::None,
        payload: Payload::Zeros,
        keys: None,
    };
    Ok(batch::build(&spec, 0)?.bytes)
}
