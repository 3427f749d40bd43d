//! Replicas on simulated disks, which exchange encoded messages over a simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Disk, Rng, SimDisk, SimRng};
use milena_metadata::{Update, VersionedRecord};
use milena_protocol::{ApiKey, ErrorCode, Reader, Uuid, Writer};
use milena_quorum::{MetadataLog, MetadataLogOptions, Now, Outgoing, QuorumError};
use milena_raft::{
    Address, RaftConfig, ReplicaKey, Request, RequestId, Response, Voter, VoterEndpoint, VoterSet, wire,
};
use milena_types::BrokerId;

use crate::common::{DIR, NOW, QuorumMode, format, maybe_snapshot, uuid};

const TICK: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a condition may take to come true, in simulated time.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// A replica's index is its node id and its port.
pub(crate) fn address(index: usize) -> Address {
    Address { host: "h".to_owned(), port: index as u16 }
}

pub(crate) fn endpoints(index: usize) -> Vec<VoterEndpoint> {
    vec![VoterEndpoint { name: "CONTROLLER".to_owned(), host: "h".to_owned(), port: index as u16 }]
}

pub(crate) struct Replica {
    pub(crate) sim: SimDisk,
    pub(crate) options: MetadataLogOptions,
    pub(crate) cluster_id: &'static str,
    /// `None` while it is down.
    pub(crate) log: Option<MetadataLog>,
    pub(crate) updates: Vec<Update>,
    /// The error that stopped it, unless its disk had crashed.
    pub(crate) error: Option<QuorumError>,
}

impl Replica {
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.sim.clone())
    }
}

/// A request that its sender still waits for.
#[derive(Clone, Copy)]
struct Call {
    from: usize,
    to: usize,
    key: ApiKey,
    version: i16,
    deadline: Duration,
}

enum Packet {
    Request(Call, Vec<u8>),
    Response(Vec<u8>),
}

/// Changes a response and its payload before they are sent.
type Tamper = Box<dyn FnMut(&mut Response, &mut Vec<u8>)>;

pub(crate) struct Cluster {
    pub(crate) replicas: Vec<Replica>,
    pub(crate) rng: SimRng,
    pub(crate) time: Duration,
    /// The senders and recipients between which packets are dropped.
    pub(crate) blocked: BTreeSet<(usize, usize)>,
    /// The share of packets that are dropped, and of those that are delayed by up to three seconds.
    pub(crate) fault_percent: u64,
    pub(crate) tamper: Tamper,
    /// The number of requests sent so far.
    pub(crate) requests: u64,
    calls: BTreeMap<u64, Call>,
    /// By arrival time and call.
    packets: BTreeMap<(Duration, u64), Packet>,
}

impl Cluster {
    /// A static quorum of the first `voters` replicas, and brokers that know only its addresses. None is started.
    pub(crate) fn new(seed: u64, voters: usize, brokers: usize) -> Self {
        let voter = |index| {
            let key = ReplicaKey { id: BrokerId(index as i32), directory_id: Uuid::ZERO };
            Voter { key, endpoints: endpoints(index), kraft_versions: (0, 0) }
        };
        let mut rng = SimRng::new(seed);
        let replicas = (0..voters + brokers).map(|index| {
            let is_controller = index < voters;
            let static_voters = VoterSet::new((0..voters).filter(|_| is_controller).map(voter));
            let mut options =
                MetadataLogOptions::new(DIR.into(), BrokerId(index as i32), uuid(index as u64), static_voters);
            let bootstrap_servers = (0..voters).filter(|_| !is_controller).map(address).collect();
            options.raft = RaftConfig { is_controller, endpoints: endpoints(index), bootstrap_servers, ..options.raft };
            let sim = SimDisk::new(rng.next_u64());
            let replica = Replica { sim, options, cluster_id: "c", log: None, updates: Vec::new(), error: None };
            if is_controller {
                format(&replica.disk(), Path::new(DIR), QuorumMode::StaticVoters, None);
            }
            replica
        });
        Self {
            replicas: replicas.collect(),
            rng,
            time: Duration::ZERO,
            blocked: BTreeSet::new(),
            fault_percent: 0,
            tamper: Box::new(|_, _| {}),
            requests: 0,
            calls: BTreeMap::new(),
            packets: BTreeMap::new(),
        }
    }

    pub(crate) fn now(&self) -> Now {
        Now { monotonic: self.time, wall_ms: NOW + self.time.as_millis() as i64 }
    }

    pub(crate) fn log(&self, index: usize) -> &MetadataLog {
        self.replicas[index].log.as_ref().unwrap_or_else(|| panic!("{index} is down: {:?}", self.replicas[index].error))
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &MetadataLog)> {
        self.replicas.iter().enumerate().filter_map(|(index, replica)| Some((index, replica.log.as_ref()?)))
    }

    /// The replica with the latest epoch among those whose controller may append.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.running().filter_map(|(index, log)| Some((log.active_epoch()?, index))).max().map(|(_, index)| index)
    }

    /// Starts the replicas that are down.
    pub(crate) fn start_all(&mut self) {
        (0..self.replicas.len()).for_each(|index| self.start(index));
    }

    pub(crate) fn start(&mut self, index: usize) {
        let (now_ms, seed) = (self.now().wall_ms, self.rng.next_u64());
        let replica = &mut self.replicas[index];
        if replica.log.is_none() {
            match MetadataLog::open(replica.disk(), MetadataLogOptions { seed, ..replica.options.clone() }, now_ms) {
                Ok(log) => replica.log = Some(log),
                Err(error) => self.fail(index, error),
            }
        }
    }

    /// Ends a replica's process, and with `power_loss` loses what it has not fsynced.
    pub(crate) fn crash(&mut self, index: usize, power_loss: bool) {
        let Replica { sim, log, .. } = &mut self.replicas[index];
        *log = None;
        sim.crash_at(None);
        if power_loss {
            sim.restart()
        } else {
            sim.kill_process()
        }
        self.calls.retain(|_, call| call.from != index);
        // The kernel closes a killed process's connections.
        self.calls
            .values_mut()
            .filter(|call| call.to == index && !power_loss)
            .for_each(|call| call.deadline = self.time);
    }

    fn fail(&mut self, index: usize, error: QuorumError) {
        let power_loss = self.replicas[index].sim.has_crashed();
        self.replicas[index].error = (!power_loss).then_some(error);
        self.crash(index, power_loss);
    }

    pub(crate) fn isolate(&mut self, index: usize) {
        self.blocked.extend((0..self.replicas.len()).flat_map(|other| [(index, other), (other, index)]));
    }

    /// Gives a running replica an input, and then does what a node's driver does.
    pub(crate) fn drive(&mut self, index: usize, input: impl FnOnce(&mut MetadataLog, Now) -> Result<(), QuorumError>) {
        let now = self.now();
        let Replica { log: Some(log), updates, .. } = &mut self.replicas[index] else { return };
        let result = input(log, now).and_then(|()| {
            log.flush(now)?;
            updates.extend(log.load_committed()?);
            maybe_snapshot(log, now.wall_ms)?;
            Ok(log.take_outgoing())
        });
        match result {
            Ok(outgoing) => outgoing.into_iter().for_each(|message| self.send(index, message)),
            Err(error) => self.fail(index, error),
        }
    }

    /// Appends records on the leader, once there is one, and waits until it has committed them.
    pub(crate) fn commit(&mut self, records: &[VersionedRecord<'_>]) {
        self.run_until(|cluster| cluster.leader().is_some());
        let leader = self.leader().unwrap();
        self.drive(leader, |log, _| log.append(records));
        let end = self.log(leader).end_offset();
        self.run_until(|cluster| cluster.log(leader).loaded_offset() >= end);
    }

    /// Whether there is a leader, and every running replica has loaded its whole log.
    pub(crate) fn has_converged(&self) -> bool {
        let Some(end) = self.leader().map(|leader| self.log(leader).view().end()) else { return false };
        self.running()
            .all(|(_, log)| log.has_caught_up() && log.view().end() == end && log.loaded_offset() == end.end_offset)
    }

    #[track_caller]
    pub(crate) fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = self.time + MAX_WAIT;
        while !condition(self) {
            assert!(self.time < deadline, "the condition did not come true");
            self.tick(&mut |_| {});
        }
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.time + duration;
        self.run_until(|cluster| cluster.time >= end);
    }

    /// Advances the time, and calls `check` after every input to a replica.
    pub(crate) fn tick(&mut self, check: &mut dyn FnMut(&Self)) {
        self.time += TICK;
        while let Some(entry) = self.packets.first_entry().filter(|entry| entry.key().0 <= self.time) {
            let ((_, id), packet) = entry.remove_entry();
            self.deliver(id, packet);
            check(self);
        }
        while let Some((&id, _)) = self.calls.iter().find(|(_, call)| call.deadline <= self.time) {
            self.complete(id, Response::failure(ErrorCode::NETWORK_EXCEPTION), &[]);
            check(self);
        }
        for index in 0..self.replicas.len() {
            if self.replicas[index].log.as_ref().and_then(MetadataLog::next_deadline).is_some_and(|at| at <= self.time)
            {
                self.drive(index, |_, _| Ok(()));
                check(self);
            }
        }
    }

    fn send(&mut self, from: usize, message: Outgoing) {
        match message {
            Outgoing::Request(address, request) => self.send_request(from, address.port.into(), &request),
            Outgoing::Response(RequestId(id), mut response, mut payload) => {
                let Some(&call) = self.calls.get(&id) else { return };
                (self.tamper)(&mut response, &mut payload);
                let body = wire::encode_response(call.key, call.version, &response, &payload).unwrap();
                self.transmit(from, call.from, id, Packet::Response(body));
            }
        }
    }

    fn send_request(&mut self, from: usize, to: usize, request: &Request) {
        assert!(!self.calls.values().any(|call| (call.from, call.to) == (from, to)), "two requests are in flight");
        let (version, mut body) = (*wire::versions(request).end(), Writer::new());
        wire::encode_request(&mut body, request, version, self.replicas[from].cluster_id).unwrap();
        let call = Call { from, to, key: request.key(), version, deadline: self.time + REQUEST_TIMEOUT };
        self.requests += 1;
        self.calls.insert(self.requests, call);
        self.transmit(from, to, self.requests, Packet::Request(call, body.into_bytes()));
    }

    fn transmit(&mut self, from: usize, to: usize, id: u64, packet: Packet) {
        if !self.blocked.contains(&(from, to)) && self.rng.below(100) >= self.fault_percent {
            let max_delay_ms = if self.rng.below(100) < self.fault_percent { 3000 } else { 20 };
            self.packets.insert((self.time + Duration::from_millis(1 + self.rng.below(max_delay_ms)), id), packet);
        }
    }

    fn deliver(&mut self, id: u64, packet: Packet) {
        match packet {
            Packet::Request(call, _) if self.replicas[call.to].log.is_none() => {
                self.complete(id, Response::failure(ErrorCode::BROKER_NOT_AVAILABLE), &[]);
            }
            Packet::Request(Call { from, to, key, version, .. }, body) => {
                match wire::decode_request(key, version, &body, self.replicas[to].cluster_id).unwrap() {
                    Ok(request) => self.drive(to, |log, now| log.on_request(now, RequestId(id), request)),
                    Err(code) => {
                        self.transmit(
                            to,
                            from,
                            id,
                            Packet::Response(wire::encode_rejection(key, version, code).unwrap()),
                        );
                    }
                }
            }
            Packet::Response(body) => {
                let Some(call) = self.calls.get(&id) else { return };
                let (response, payload) =
                    wire::decode_response(call.key, call.version, &mut Reader::new(&body)).unwrap();
                self.complete(id, response, payload);
            }
        }
    }

    fn complete(&mut self, id: u64, response: Response, payload: &[u8]) {
        if let Some(Call { from, to, .. }) = self.calls.remove(&id) {
            self.drive(from, |log, now| log.on_response(now, &address(to), response, payload));
        }
    }
}
