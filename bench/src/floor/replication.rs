//! The I/O of Kafka's replication. A follower keeps one fetch waiting at each leader, writes the response, and
//! acknowledges it with its next fetch. As in a fetch session, both list only the partitions that changed.

use std::io::IoSlice;

use anyhow::Result;

use super::conn::Conn;
use super::handlers::{Broker, seal};
use super::log::{Node, Position};
use crate::wire::{Put, Reader};

/// The API keys of a replica fetch and of its response.
pub(super) const FETCH: i16 = -2;
pub(super) const RECORDS: i16 = -3;
/// The defaults of `replica.fetch.wait.max.ms` and `replica.fetch.response.max.bytes`.
const MAX_WAIT_NS: u64 = 500_000_000;
const MAX_RESPONSE_BYTES: usize = 10 << 20;
/// Just below `replica.fetch.max.bytes`, as whole batches are. Aligned writes would get larger folios of the page cache.
const MAX_PARTITION_BYTES: usize = 1_000_000;

impl Broker {
    /// On a leader: records a follower's progress, and lets its fetch wait.
    pub(super) fn on_replica_fetch(&mut self, mut body: Reader<'_>, conn: &mut Conn, number: usize) -> Result<()> {
        let node = self.cluster.read_node(&mut body)?;
        while body.remaining() > 0 {
            let (id, end) = read_entry(&mut body)?;
            if let Some(partition) = self.log.partition(id)
                && let Some(follower) = partition.followers.iter_mut().find(|follower| follower.node == node)
            {
                follower.acknowledged = end;
                self.released.append(&mut partition.producers);
            }
        }
        conn.is_peer = true;
        self.cluster.peers[node].fetch = Some((self.now + MAX_WAIT_NS, number));
        Ok(())
    }

    /// On a leader: completes a follower's fetch.
    pub(super) fn send_records(&mut self, node: Node, conn: &mut Conn) {
        let at = self.cluster.begin(&mut conn.out, RECORDS);
        let mut queued = at;
        let mut in_files = 0;
        for _ in 0..self.log.unsent[node].len() {
            if conn.out.len() - at + in_files >= MAX_RESPONSE_BYTES {
                break;
            }
            let Some(id) = self.log.unsent[node].pop_front() else { break };
            let Some(partition) = self.log.partition(id) else { continue };
            let Some(follower) = partition.followers.iter_mut().find(|follower| follower.node == node) else {
                continue;
            };
            let lag = (partition.len - follower.sent) as usize;
            let len = lag.min(MAX_PARTITION_BYTES);
            put_entry(&mut conn.out, (id, len as u64));
            if let Some(start) = partition.tail.len().checked_sub(lag) {
                conn.out.raw(&partition.tail[start..]);
            } else {
                conn.queue_bytes(queued);
                conn.queue_file(partition.file.clone(), follower.sent, len);
                queued = conn.out.len();
                in_files += len;
            }
            follower.sent += len as u64;
            if partition.followers.iter().all(|follower| follower.sent == partition.len) {
                partition.tail.clear();
            }
            self.log.unsent[node].extend((len < lag).then_some(id));
        }
        seal(&mut conn.out, at, in_files);
        if conn.out.len() > queued {
            conn.queue_bytes(queued);
        }
    }

    /// On a follower: writes the records from the receive buffer, and encodes the next fetch.
    pub(super) fn on_records(&mut self, mut body: Reader<'_>, out: &mut Vec<u8>) -> Result<()> {
        body.i32()?; // leader
        let at = self.cluster.begin(out, FETCH);
        while body.remaining() > 0 {
            let (id, len) = read_entry(&mut body)?;
            let records = body.take(len as usize)?;
            if let Some(partition) = self.log.partition(id) {
                partition.write(&[IoSlice::new(records)])?;
                put_entry(out, (id, partition.len));
            }
        }
        seal(out, at, 0);
        Ok(())
    }
}

/// Encodes a partition and a number of bytes.
fn put_entry(out: &mut Vec<u8>, ((topic, index), bytes): Position) {
    out.i64(topic as i64);
    out.i64(index as i64);
    out.i64(bytes as i64);
}

fn read_entry(body: &mut Reader<'_>) -> Result<Position> {
    Ok(((body.i64()? as usize, body.i64()? as usize), body.i64()? as u64))
}
