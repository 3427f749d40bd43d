//! TCP between hosts, as a queue of packet arrivals. As in a kernel, a host accepts connections and receives data while
//! its process is suspended, and resets connections that it has no socket for.

mod names;
mod socket;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use milena_io::{Rng, SimDisk, SimRng};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::capture::ShareCapture;
use crate::quorum::Quorums;
use crate::trace::Trace;
pub use names::DnsFault;
pub(crate) use socket::Interface;

/// The port of every broker's client listener.
pub const PORT: u16 = 9092;
/// Most packets of a healthy link take 1 ms, and one in eight up to this long.
const MAX_LATENCY_MS: u64 = 10;
/// The longest time from the repair of a link to the retransmission of a packet.
const MAX_RETRANSMISSION_MS: u64 = 200;

/// A fault of the packets from one host to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Each packet takes up to this many ms.
    Delay(u64),
    /// Each packet takes this many ms longer.
    Distance(u64),
    /// Each connection carries this many bytes per ms.
    Bandwidth(u64),
    /// Packets arrive only after the repair, as TCP retransmits them.
    Hold,
    /// A socket that loses a packet delivers nothing ever again, so its connection stays half open.
    Cut,
    /// A firewall refuses new connections, and resets an open one at its next packet. No other fault notifies a host.
    Reject,
}

type HostId = usize;
/// The connecting socket has an even id, and the accepted one the next.
type SocketId = usize;

enum Packet {
    Syn,
    SynAck,
    /// The reset in response to `Syn`.
    Refusal,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum SocketState {
    /// Not accepted yet, or dropped by its process.
    #[default]
    Closed,
    Connecting,
    Refused,
    Open,
    PeerClosed,
    Reset,
}

#[derive(Default)]
struct Socket {
    host: HostId,
    port: u16,
    state: SocketState,
    /// Each arrival delivers the first of these, so they keep their order.
    in_flight: VecDeque<Packet>,
    is_cut: bool,
    /// When the last packet has passed a link of limited bandwidth.
    busy_until: Option<Instant>,
    received: BytesMut,
    /// Bytes that were written and that the peer has not read.
    unread: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Default)]
struct Backlog {
    sockets: VecDeque<SocketId>,
    acceptors: Vec<Waker>,
}

struct Host {
    name: String,
    /// Its name, until it moves.
    address: String,
    /// A node's disk.
    disk: Option<SimDisk>,
    has_power: bool,
    listeners: BTreeMap<u16, Backlog>,
    /// By receiving host and port. `None` stands for all ports.
    faults: BTreeMap<(HostId, Option<u16>), LinkFault>,
}

pub(crate) type SharedNetwork = Arc<Mutex<Network>>;

pub(crate) struct Network {
    hosts: Vec<Host>,
    /// The names that nodes resolve to a wrong host.
    stale_names: BTreeMap<String, HostId>,
    dns_fault: Option<DnsFault>,
    /// How often a host has moved, which numbers the new addresses.
    moves: usize,
    sockets: Vec<Socket>,
    /// The senders of the packets in flight, by time of arrival.
    arrivals: BTreeMap<Instant, Vec<SocketId>>,
    /// The senders of the packets that wait for a link or a host.
    held: Vec<SocketId>,
    /// The hosts and times at which a firewall has refused a connection from a node to the port of a broker.
    pub(crate) refusals: Vec<(String, Instant)>,
    delivery: Option<Waker>,
    rng: SimRng,
    trace: Trace,
    pub(crate) quorums: Quorums,
    pub(crate) capture: ShareCapture,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Network {
    /// Starts the task that delivers packets.
    pub(crate) fn start(seed: u64, trace: Trace) -> SharedNetwork {
        let network = Arc::new(Mutex::new(Self {
            hosts: Vec::new(),
            stale_names: BTreeMap::new(),
            dns_fault: None,
            moves: 0,
            sockets: Vec::new(),
            arrivals: BTreeMap::new(),
            held: Vec::new(),
            refusals: Vec::new(),
            delivery: None,
            rng: SimRng::new(seed),
            trace,
            quorums: Quorums::default(),
            capture: ShareCapture::default(),
        }));
        tokio::spawn(deliver_packets(Arc::clone(&network)));
        network
    }

    fn find(&self, name: &str) -> Option<HostId> {
        self.hosts.iter().position(|host| host.name == name)
    }

    fn id(&self, name: &str) -> HostId {
        self.find(name).unwrap_or_else(|| panic!("no host is named {name}"))
    }

    pub(crate) fn disturb(&mut self, from: &str, to: &str, port: Option<u16>, fault: LinkFault) {
        let [from, to] = [from, to].map(|name| self.id(name));
        self.hosts[from].faults.insert((to, port), fault);
    }

    pub(crate) fn repair(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.faults.clear());
        self.stale_names.clear();
        self.dns_fault = None;
        self.retransmit();
    }

    /// The host's packets in flight are lost, which includes those that close its connections.
    pub(crate) fn power_off(&mut self, name: &str) {
        // Several client hosts may have the same name.
        for (id, host) in self.hosts.iter_mut().enumerate().filter(|(_, host)| host.name == name) {
            host.has_power = false;
            self.sockets.iter_mut().filter(|socket| socket.host == id).for_each(|socket| socket.in_flight.clear());
        }
    }

    pub(crate) fn power_on(&mut self, name: &str) {
        let host = self.id(name);
        self.hosts[host].has_power = true;
        self.retransmit();
    }

    /// The open connections that a host has accepted.
    pub(crate) fn connections(&self, name: &str) -> Vec<SocketId> {
        let host = self.id(name);
        let is_open = |id: &SocketId| self.sockets[*id].host == host && self.sockets[*id].state == SocketState::Open;
        (1..self.sockets.len()).step_by(2).filter(is_open).collect()
    }

    /// Those of them that come from one host.
    pub(crate) fn connections_between(&self, from: &str, to: &str) -> Vec<SocketId> {
        let from = self.id(from);
        self.connections(to).into_iter().filter(|id| self.sockets[id ^ 1].host == from).collect()
    }

    /// Resets both ends of a connection, as a firewall does.
    pub(crate) fn reset(&mut self, connection: SocketId) {
        for socket in [connection, connection ^ 1] {
            self.sockets[socket].in_flight.clear();
            self.send(socket, Packet::Reset);
        }
    }

    fn retransmit(&mut self) {
        for sender in std::mem::take(&mut self.held) {
            self.schedule(sender, Instant::now(), MAX_RETRANSMISSION_MS);
        }
    }

    fn fault(&self, sender: SocketId) -> Option<LinkFault> {
        let to = &self.sockets[sender ^ 1];
        if !self.hosts[to.host].has_power {
            return Some(LinkFault::Hold);
        }
        let faults = &self.hosts[self.sockets[sender].host].faults;
        faults.get(&(to.host, Some(to.port))).or_else(|| faults.get(&(to.host, None))).copied()
    }

    fn send(&mut self, sender: SocketId, packet: Packet) {
        let fault = self.fault(sender);
        let now = Instant::now();
        let socket = &mut self.sockets[sender];
        let earliest = match (fault, &packet) {
            (Some(LinkFault::Distance(ms)), _) => now + Duration::from_millis(ms),
            (Some(LinkFault::Bandwidth(rate)), Packet::Data(bytes)) => {
                let start = socket.busy_until.map_or(now, |until| until.max(now));
                *socket.busy_until.insert(start + Duration::from_millis(bytes.len() as u64 / rate))
            }
            _ => now,
        };
        socket.in_flight.push_back(packet);
        let max_ms = match fault {
            Some(LinkFault::Delay(max_ms)) => max_ms,
            _ if self.rng.below(8) == 0 => MAX_LATENCY_MS,
            _ => 1,
        };
        self.schedule(sender, earliest, max_ms);
    }

    fn schedule(&mut self, sender: SocketId, earliest: Instant, max_ms: u64) {
        let time = earliest + Duration::from_millis(1 + self.rng.below(max_ms));
        if self.arrivals.first_key_value().is_none_or(|(next, _)| time < *next) {
            wake(&mut self.delivery);
        }
        self.arrivals.entry(time).or_default().push(sender);
    }

    fn arrive(&mut self, sender: SocketId) {
        match self.fault(sender) {
            Some(LinkFault::Hold) => return self.held.push(sender),
            Some(LinkFault::Cut) => self.sockets[sender].is_cut = true,
            Some(LinkFault::Reject) => return self.reject(sender),
            _ => {}
        }
        if let Some(packet) = self.sockets[sender].in_flight.pop_front()
            && !self.sockets[sender].is_cut
        {
            self.receive(sender ^ 1, packet);
        }
    }

    fn reject(&mut self, sender: SocketId) {
        match self.sockets[sender].in_flight.pop_front() {
            Some(Packet::Syn) => {
                let [from, to] = [sender, sender ^ 1].map(|id| &self.sockets[id]);
                if self.hosts[from.host].disk.is_some() && to.port == PORT {
                    self.refusals.push((self.hosts[to.host].name.clone(), Instant::now()));
                }
                self.receive(sender, Packet::Refusal);
            }
            Some(_) => [sender, sender ^ 1].into_iter().for_each(|id| self.receive(id, Packet::Reset)),
            None => {}
        }
    }

    fn receive(&mut self, id: SocketId, packet: Packet) {
        let socket = &mut self.sockets[id];
        wake(&mut socket.reader);
        match (packet, socket.state) {
            (Packet::Syn, _) => {
                let Some(backlog) = self.hosts[socket.host].listeners.get_mut(&socket.port) else {
                    return self.send(id, Packet::Refusal);
                };
                socket.state = SocketState::Open;
                backlog.sockets.push_back(id);
                backlog.acceptors.drain(..).for_each(Waker::wake);
                self.send(id, Packet::SynAck);
            }
            (Packet::Data(_) | Packet::SynAck, SocketState::Closed) => self.send(id, Packet::Reset),
            (_, SocketState::Closed | SocketState::Reset) => {}
            (Packet::SynAck, _) => socket.state = SocketState::Open,
            (Packet::Refusal, _) => socket.state = SocketState::Refused,
            (Packet::Data(bytes), _) => socket.received.extend_from_slice(&bytes),
            (Packet::Fin, _) => socket.state = SocketState::PeerClosed,
            (Packet::Reset, _) => {
                socket.state = SocketState::Reset;
                wake(&mut socket.writer);
            }
        }
    }

    /// As on Linux, unread data turns the close into a reset.
    fn close(&mut self, id: SocketId) {
        self.capture.on_close(id);
        let socket = &mut self.sockets[id];
        (socket.state, socket.reader, socket.writer) = (SocketState::Closed, None, None);
        let packet = if std::mem::take(&mut socket.received).is_empty() { Packet::Fin } else { Packet::Reset };
        self.send(id, packet);
    }
}

async fn deliver_packets(network: SharedNetwork) {
    let mut timer = pin!(sleep_until(Instant::now()));
    poll_fn(|cx| {
        let mut network = network.lock();
        let now = Instant::now();
        while let Some(next) = network.arrivals.first_entry() {
            if *next.key() > now {
                timer.as_mut().reset(*next.key());
                assert!(timer.as_mut().poll(cx).is_pending(), "time has passed during a poll");
                break;
            }
            next.remove().into_iter().for_each(|sender| network.arrive(sender));
        }
        network.delivery = Some(cx.waker().clone());
        Poll::<()>::Pending
    })
    .await;
}
