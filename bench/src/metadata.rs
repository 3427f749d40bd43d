//! Metadata responses: the brokers of a cluster, and the replicas of a topic's partitions.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result};

use crate::wire::{Reader, Uuid};

/// A Metadata 12 response. Only its first topic is read.
pub(crate) struct Metadata {
    /// Host and port by broker id.
    pub brokers: BTreeMap<i32, (String, u16)>,
    /// The topic's id; zero where the server gives none.
    pub topic_id: Uuid,
    /// By partition index. It is empty if the topic does not exist.
    pub partitions: Vec<Partition>,
}

/// One partition in a Metadata response.
pub(crate) struct Partition {
    /// Its leader, unless the response has an error for the partition.
    pub leader: Option<i32>,
    /// Its replicas.
    pub replicas: Vec<i32>,
    /// Whether all replicas are in the ISR.
    pub in_sync: bool,
}

impl Metadata {
    /// Reads a response.
    pub(crate) fn read(mut reader: Reader<'_>) -> Result<Self> {
        let mut metadata = Self { brokers: BTreeMap::new(), topic_id: Uuid::default(), partitions: Vec::new() };
        reader.i32()?; // throttle, ms
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            let (id, host, port) = (reader.i32()?, reader.compact_str()?, reader.i32()?);
            metadata.brokers.insert(id, (host.to_owned(), u16::try_from(port)?));
            reader.compact_str()?; // rack
            reader.skip_tags()?;
        }
        reader.compact_str()?; // cluster id
        reader.i32()?; // controller
        if reader.compact_len()?.unwrap_or(0) > 0 {
            reader.i16()?; // error code: a topic that is still being created has partitions without a leader
            reader.compact_str()?;
            metadata.topic_id = reader.uuid()?;
            reader.i8()?; // internal
            let partitions = (0..reader.compact_len()?.unwrap_or(0)).map(|_| read_partition(&mut reader));
            metadata.partitions = partitions.collect::<Result<BTreeMap<_, _>>>()?.into_values().collect();
        }
        Ok(metadata)
    }

    /// The address of a broker. A single server is reached at `bootstrap`, whatever address it advertises.
    pub(crate) fn address(&self, broker: i32, bootstrap: SocketAddr) -> Result<SocketAddr> {
        let (host, port) = self.brokers.get(&broker).with_context(|| format!("the cluster has no broker {broker}"))?;
        if self.brokers.len() == 1 {
            return Ok(bootstrap);
        }
        (host.as_str(), *port).to_socket_addrs()?.next().with_context(|| format!("{host} has no address"))
    }
}

fn read_partition(reader: &mut Reader<'_>) -> Result<(i32, Partition)> {
    let (code, index, leader) = (reader.i16()?, reader.i32()?, reader.i32()?);
    reader.i32()?; // leader epoch
    let mut brokers = || (0..reader.compact_len()?.unwrap_or(0)).map(|_| reader.i32()).collect::<Result<Vec<_>>>();
    let (replicas, isr, _offline) = (brokers()?, brokers()?, brokers()?);
    reader.skip_tags()?;
    let leader = (code == 0 && leader >= 0).then_some(leader);
    Ok((index, Partition { leader, in_sync: isr.len() == replicas.len(), replicas }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Put;

    /// A response in which broker N listens on port N. A partition is its index, its leader and its ISR.
    fn response(brokers: &[i32], partitions: &[(i32, i32, &[i32])]) -> Metadata {
        let mut out = vec![0; 4];
        out.compact_len(brokers.len());
        for &id in brokers {
            out.i32(id);
            out.compact_str("127.0.0.1");
            out.i32(id);
            out.raw(&[0; 2]); // rack, tags
        }
        out.raw(&[0; 5]); // cluster id, controller
        out.compact_len(1);
        out.raw(&[0; 20]); // error code, name, id, internal
        out.compact_len(partitions.len());
        for &(index, leader, isr) in partitions {
            out.i16(0);
            [index, leader, 0].into_iter().for_each(|field| out.i32(field));
            for list in [brokers, isr, &[]] {
                out.compact_len(list.len());
                list.iter().for_each(|&id| out.i32(id));
            }
            out.no_tags();
        }
        Metadata::read(Reader::new(&out)).unwrap()
    }

    #[test]
    fn partitions_are_ordered_by_index_and_know_their_leader_and_isr() {
        let metadata = response(&[1, 2], &[(2, -1, &[1]), (0, 2, &[1, 2]), (1, 1, &[1])]);
        let found: Vec<_> = metadata.partitions.iter().map(|partition| (partition.leader, partition.in_sync)).collect();
        assert_eq!(found, [(Some(2), true), (Some(1), false), (None, false)]);
    }

    #[test]
    fn only_a_cluster_is_reached_at_its_advertised_addresses() {
        let bootstrap = SocketAddr::from(([127, 0, 0, 1], 9092));
        assert_eq!(response(&[1], &[]).address(1, bootstrap).unwrap(), bootstrap);
        assert_eq!(response(&[1, 2], &[]).address(2, bootstrap).unwrap().port(), 2);
        assert!(response(&[1, 2], &[]).address(3, bootstrap).is_err());
    }
}
