//! The nodes of a baseline cluster, and their messages other than replica fetches.
//!
//! Nodes exchange one frame for each of Kafka's requests and responses, of about its size but with a simpler layout.
//! Every frame has a request header with a negative API key.

use std::collections::VecDeque;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};

use super::handlers::seal;
use super::log::{Log, Node, PartitionId, Position};
use super::transactions::Key;
use crate::messages;
use crate::stream::Stream;
use crate::wire::{Put, Reader};

/// The API key of a [`Message`].
pub(super) const MESSAGE: i16 = -1;
/// The node that accepts changes to topics.
pub(super) const CONTROLLER: Node = 0;
/// The correlation id of a request from the controller.
const FORWARDED: i32 = -1;
/// Stands for the fields of Kafka's message that the floor does not need.
const PADDING: [u8; 64] = [0; 64];

#[derive(Clone, Copy)]
pub(super) enum Message {
    /// AlterPartition: the new followers have caught up.
    InSync(PartitionId),
    /// AddPartitionsToTxn, for the Produce on a connection of the sender.
    AddPartitions(Key, usize),
    /// Its response, with that connection.
    PartitionsAdded(usize),
    /// WriteTxnMarkers.
    WriteMarkers(Key),
    /// Its response.
    MarkersWritten(Key),
    /// From the coordinator to itself: `CompleteCommit` is replicated.
    Completed(Key),
}

pub(super) struct Peer {
    pub addr: SocketAddr,
    pub host: String,
    /// The connection for messages.
    pub link: Option<usize>,
    /// Its waiting replica fetch: the deadline in ns, and the connection.
    pub fetch: Option<(u64, usize)>,
}

pub(super) struct Cluster {
    /// This node.
    pub node: Node,
    /// All nodes, this one included.
    pub peers: Vec<Peer>,
    /// Received messages, with their senders.
    pub inbox: VecDeque<(Node, Message)>,
    /// Messages to send, with the positions that must be replicated first.
    outbox: Vec<(Vec<Position>, Node, Message)>,
}

pub(super) fn broker_id(node: Node) -> i32 {
    node as i32 + 1
}

impl Cluster {
    pub(super) fn new(own: SocketAddr, addrs: &[SocketAddr]) -> Result<Self> {
        let node = addrs.iter().position(|addr| *addr == own).context("--cluster must include --listen")?;
        let peers = addrs.iter().map(|&addr| Peer { addr, host: addr.ip().to_string(), link: None, fetch: None });
        Ok(Self { node, peers: peers.collect(), inbox: VecDeque::new(), outbox: Vec::new() })
    }

    pub(super) fn coordinator(&self, key: Key) -> Node {
        key % self.peers.len()
    }

    /// Reads a broker id.
    pub(super) fn read_node(&self, body: &mut Reader<'_>) -> Result<Node> {
        let id = body.i32()?;
        (0..self.peers.len()).find(|node| broker_id(*node) == id).with_context(|| format!("no broker {id}"))
    }

    /// Has the other nodes apply a change to topics. Only the controller blocks here, so there is no deadlock.
    pub(super) fn forward(&self, frame: &[u8], correlation: i32) -> Result<()> {
        if self.node != CONTROLLER {
            ensure!(correlation == FORWARDED, "only the first node of --cluster changes topics");
            return Ok(());
        }
        let mut frame = frame.to_vec();
        messages::set_correlation(&mut frame, FORWARDED);
        self.peers[1..].iter().try_for_each(|peer| Stream::connect(peer.addr)?.exchange(&frame).map(drop))
    }

    /// Sends a message once these positions are replicated.
    pub(super) fn send_after(&mut self, positions: Vec<Position>, to: Node, message: Message) {
        self.outbox.push((positions, to, message));
    }

    /// Takes a message that may be sent now, with its receiver.
    pub(super) fn next_ready(&mut self, log: &mut Log) -> Option<(Node, Message)> {
        let at = self.outbox.iter().position(|(positions, ..)| positions.iter().all(|end| log.is_replicated(*end)))?;
        let (_, to, message) = self.outbox.remove(at);
        Some((to, message))
    }

    /// Starts a frame with this node's broker id, and returns its start for [`seal`].
    pub(super) fn begin(&self, out: &mut Vec<u8>, key: i16) -> usize {
        let at = out.len();
        out.i32(0); // length
        out.i16(key);
        out.i16(0); // version
        out.i32(0); // correlation id
        out.str16("floor");
        out.no_tags();
        out.i32(broker_id(self.node));
        at
    }

    pub(super) fn encode(&self, message: Message, out: &mut Vec<u8>) {
        let fields = match message {
            Message::InSync((topic, index)) => [0, topic, index],
            Message::AddPartitions(key, client) => [1, key, client],
            Message::PartitionsAdded(client) => [2, 0, client],
            Message::WriteMarkers(key) => [3, key, 0],
            Message::MarkersWritten(key) => [4, key, 0],
            Message::Completed(_) => unreachable!("it stays on the coordinator"),
        };
        let at = self.begin(out, MESSAGE);
        fields.into_iter().for_each(|field| out.i64(field as i64));
        out.raw(&PADDING);
        seal(out, at, 0);
    }

    /// Decodes a message from connection `number` into the inbox.
    pub(super) fn receive(&mut self, mut body: Reader<'_>, number: usize) -> Result<()> {
        let from = self.read_node(&mut body)?;
        let message = match [body.i64()?, body.i64()?, body.i64()?].map(|field| field as usize) {
            [0, topic, index] => Message::InSync((topic, index)),
            [1, key, client] => Message::AddPartitions(key, client),
            [2, _, client] => Message::PartitionsAdded(client),
            [3, key, _] => Message::WriteMarkers(key),
            [4, key, _] => Message::MarkersWritten(key),
            [kind, ..] => bail!("unknown message {kind}"),
        };
        // A response on the same connection carries the TCP acknowledgement.
        self.peers[from].link = Some(number);
        self.inbox.push_back((from, message));
        Ok(())
    }
}
