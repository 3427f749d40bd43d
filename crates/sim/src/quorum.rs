//! Checks the safety of the metadata quorum on every Raft message, at the moment when a node sends it:
//!
//! - An epoch has one leader, and a controller casts one vote in it.
//! - A vote, and the records that a controller's fetch acknowledges, would survive a power loss.
//! - The high watermark covers only records that a majority has acknowledged in the leader's epoch.
//! - A leader has all records that were committed in earlier epochs.
//! - An epoch and an offset identify one batch, and the log before it.
//!
//! A controller with a new disk or a changed `quorum-state` has forgotten its votes. The files and batches of one with a damaged log are not checked.
//! Neither is a reason to elect a leader that lacks committed records. Nothing is checked once a controller has gone back
//! to an earlier copy of its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use milena_config::BrokerConfig;
use milena_io::SimDisk;
use milena_protocol::ApiKey;
use milena_protocol::framing::{decode_request_header, decode_response_header};
use milena_raft::{ElectionState, Fetch, OffsetAndEpoch, Reply, Request, Response, Vote, wire};
use milena_records::batches;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::capture::FrameSplitter;
use crate::domain::{cluster_id, domain};

/// The port of every controller listener.
pub const CONTROLLER_PORT: u16 = 9093;

/// The end of a log, in the order in which elections compare logs.
type LogEnd = (LeaderEpoch, Offset);

/// The state of the quorum, as its messages show it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The latest epoch that has had a leader, and that leader.
    pub leader: Option<(LeaderEpoch, BrokerId)>,
    /// The latest vote: its epoch and the voter.
    pub last_vote: Option<(LeaderEpoch, BrokerId)>,
    /// The number of snapshots that replicas have fetched.
    pub fetched_snapshots: u64,
    /// The highest log start offset of any leader.
    pub log_start_offset: Offset,
}

struct Controller {
    id: BrokerId,
    disk: SimDisk,
    dir: PathBuf,
    votes: BTreeMap<LeaderEpoch, BrokerId>,
    is_damaged: bool,
    /// A fault has changed its `quorum-state`.
    has_wrong_state: bool,
}

#[derive(Default)]
struct Epoch {
    leader: Option<BrokerId>,
    candidates: BTreeMap<BrokerId, LogEnd>,
    /// How far each controller has fetched the records of this epoch.
    acknowledged: BTreeMap<BrokerId, Offset>,
    high_watermark: Option<Offset>,
}

#[derive(Default)]
pub(crate) struct QuorumMonitor {
    pub(crate) status: QuorumStatus,
    /// The least number of controllers that a commit takes.
    pub(crate) majority: usize,
    is_rolled_back: bool,
    /// By host name.
    controllers: BTreeMap<String, Controller>,
    epochs: BTreeMap<LeaderEpoch, Epoch>,
    /// By the end of each batch that was fetched: its checksum, and the end of the log before it.
    batches: BTreeMap<LogEnd, (u32, LogEnd)>,
    frames: FrameSplitter,
    /// The requests without a response and their versions, by socket and correlation id.
    requests: BTreeMap<(usize, i32), (Request, i16)>,
}

/// The monitors of all clusters, by domain.
#[derive(Default)]
pub(crate) struct Quorums(BTreeMap<String, QuorumMonitor>);

impl Quorums {
    pub(crate) fn of(&mut self, host: &str) -> &mut QuorumMonitor {
        self.0.entry(domain(host).to_owned()).or_default()
    }
}

fn log_end(end: OffsetAndEpoch) -> LogEnd {
    (end.epoch, end.end_offset)
}

impl QuorumMonitor {
    /// Adds a controller whose disk has just been formatted.
    pub(crate) fn add_controller(&mut self, name: &str, config: &BrokerConfig, disk: SimDisk) {
        let dir = Path::new(config.metadata_log_dir()).join("__cluster_metadata-0");
        self.controllers.insert(
            name.to_owned(),
            Controller {
                id: config.node_id(),
                disk,
                dir,
                votes: BTreeMap::new(),
                is_damaged: false,
                has_wrong_state: false,
            },
        );
    }

    /// A fault has damaged this file of `host`.
    pub(crate) fn on_damage(&mut self, host: &str, path: &Path) {
        if let Some(controller) = self.controllers.get_mut(host) {
            controller.is_damaged |= path.starts_with(&controller.dir);
            controller.has_wrong_state |= path.ends_with("quorum-state");
        }
    }

    /// `host` has gone back to an earlier state.
    pub(crate) fn on_rollback(&mut self, host: &str) {
        self.is_rolled_back |= self.controllers.contains_key(host);
    }

    /// Takes the bytes that `host` writes to a connection of a controller listener. Even sockets send requests, and the
    /// next one responds.
    pub(crate) fn on_write(&mut self, socket: usize, host: &str, bytes: &[u8]) {
        for frame in &self.frames.push(socket, bytes) {
            if socket.is_multiple_of(2) {
                self.on_request(socket, host, frame);
            } else {
                self.on_response(socket - 1, host, frame);
            }
        }
    }

    fn on_request(&mut self, socket: usize, host: &str, frame: &[u8]) {
        let (header, body) = decode_request_header(frame).expect("malformed request header");
        let (key, version) = (ApiKey(header.request_api_key), header.request_api_version);
        if ![ApiKey::FETCH, ApiKey::FETCH_SNAPSHOT, ApiKey::VOTE, ApiKey::BEGIN_QUORUM_EPOCH].contains(&key) {
            return;
        }
        let request = wire::decode_request(key, version, body.rest(), &cluster_id(host));
        let request = request.expect("malformed request").expect("invalid request");
        match &request {
            _ if self.is_rolled_back => {}
            Request::Vote(vote) if !vote.pre_vote => self.on_vote(host, vote),
            Request::BeginQuorumEpoch(begin) => self.on_leader(begin.epoch, begin.leader_id),
            Request::Fetch(fetch) if fetch.log_end.epoch == fetch.epoch => self.on_acknowledgement(host, fetch),
            _ => {}
        }
        self.requests.insert((socket, header.correlation_id), (request, version));
    }

    fn on_response(&mut self, socket: usize, host: &str, frame: &[u8]) {
        let correlation_id = i32::from_be_bytes(*frame.first_chunk().expect("malformed response header"));
        let Some((request, version)) = self.requests.remove(&(socket, correlation_id)) else { return };
        let (Response { leader, result }, payload) = decode_response_header(frame, request.key(), version)
            .and_then(|(_, mut body)| wire::decode_response(request.key(), version, &mut body))
            .expect("malformed response");
        tracing::trace!(?request, ?leader, ?result);
        if self.is_rolled_back {
            // Epochs may go back too, so the leader is the node that has last served a fetch.
            if let (Some(id), Ok(Reply::Records { .. })) = (leader.id, &result) {
                self.status.leader = Some((leader.epoch, id));
            }
            return;
        }
        if let Some(id) = leader.id {
            self.on_leader(leader.epoch, id);
        }
        match (request, result) {
            (Request::Vote(vote), Ok(Reply::Vote(true))) if !vote.pre_vote => self.on_vote(host, &vote),
            (Request::Fetch(fetch), Ok(Reply::Records { high_watermark, log_start_offset })) => {
                self.status.log_start_offset = self.status.log_start_offset.max(log_start_offset);
                if !self.controllers[host].is_damaged {
                    self.on_records(log_end(fetch.log_end), payload);
                }
                high_watermark.into_iter().for_each(|offset| self.on_commit(host, leader.epoch, offset));
            }
            (_, Ok(Reply::Chunk { size, position, len, .. })) if position + len == size => {
                self.status.fetched_snapshots += 1;
            }
            _ => {}
        }
    }

    /// `host` grants this vote, or requests it and so votes for itself.
    fn on_vote(&mut self, host: &str, vote: &Vote) {
        let (epoch, candidate) = (vote.epoch, vote.candidate.id);
        let voter = self.controllers.get_mut(host).expect("a broker has voted");
        self.status.last_vote = Some((epoch, voter.id));
        self.epochs.entry(epoch).or_default().candidates.insert(candidate, log_end(vote.log_end));
        if voter.has_wrong_state {
            return;
        }
        let first = *voter.votes.entry(epoch).or_insert(candidate);
        assert_eq!(first, candidate, "{host} has voted twice in epoch {epoch}");
        let stored = voter.durable_election();
        let is_decided = stored.leader_id.is_some() || stored.voted.is_some_and(|voted| voted.id == candidate);
        assert!(
            stored.epoch > epoch || (stored.epoch == epoch && is_decided),
            "{host} has voted in epoch {epoch}, but has fsynced only {stored:?}"
        );
    }

    fn on_leader(&mut self, epoch: LeaderEpoch, leader: BrokerId) {
        if let Some(known) = self.epochs.entry(epoch).or_default().leader.replace(leader) {
            return assert_eq!(known, leader, "epoch {epoch} of the quorum has two leaders");
        }
        tracing::info!("node {leader} leads epoch {epoch} of the quorum");
        self.status.leader = self.status.leader.max(Some((epoch, leader)));
        self.check_leaders_are_complete();
    }

    fn on_acknowledgement(&mut self, host: &str, fetch: &Fetch) {
        let Some(controller) = self.controllers.get(host) else { return };
        let acknowledged = self.epochs.entry(fetch.epoch).or_default().acknowledged.entry(controller.id).or_default();
        if fetch.log_end.end_offset > *acknowledged {
            *acknowledged = fetch.log_end.end_offset;
            controller.check_fsynced(fetch.epoch, *acknowledged);
        }
    }

    fn on_records(&mut self, mut previous: LogEnd, records: &[u8]) {
        for batch in batches(records).map_while(Result::ok) {
            let end = (LeaderEpoch(batch.partition_leader_epoch()), Offset(batch.next_offset()));
            let known = *self.batches.entry(end).or_insert((batch.crc(), previous));
            assert_eq!(known, (batch.crc(), previous), "two metadata logs that end at {end:?} differ");
            previous = end;
        }
    }

    fn on_commit(&mut self, host: &str, epoch: LeaderEpoch, high_watermark: Offset) {
        let state = self.epochs.entry(epoch).or_default();
        if state.high_watermark >= Some(high_watermark) {
            return;
        }
        state.high_watermark = Some(high_watermark);
        let copies = 1 + state.acknowledged.values().filter(|offset| **offset >= high_watermark).count();
        assert!(copies >= self.majority, "{host} has committed offset {high_watermark} without a majority");
        if copies <= self.majority {
            self.controllers[host].check_fsynced(epoch, high_watermark);
        }
        self.check_leaders_are_complete();
    }

    fn check_leaders_are_complete(&self) {
        let mut committed = LogEnd::default();
        for (epoch, state) in &self.epochs {
            // The only voter is elected without a message.
            if let Some(end) = state.leader.and_then(|leader| state.candidates.get(&leader)) {
                assert!(*end >= committed, "the leader of epoch {epoch} has {end:?}, but {committed:?} is committed");
            }
            committed = state.high_watermark.map_or(committed, |offset| (*epoch, offset));
        }
    }
}

impl Controller {
    fn durable_election(&self) -> ElectionState {
        let Some(text) = self.disk.read_durable(&self.dir.join("quorum-state")) else { return Default::default() };
        ElectionState::from_json(&String::from_utf8_lossy(&text)).expect("the fsynced quorum-state is invalid")
    }

    /// Checks that the log would reach `offset` after a power loss, unless a later epoch may have truncated it.
    fn check_fsynced(&self, epoch: LeaderEpoch, offset: Offset) {
        if self.is_damaged {
            return;
        }
        let names = self.disk.list_durable(&self.dir);
        let last = names.iter().rev().find_map(|name| Some((name, name.strip_suffix(".log")?.parse().ok()?)));
        let end = last.map_or(0, |(name, base_offset)| {
            let segment = self.disk.read_durable(&self.dir.join(name)).unwrap_or_default();
            batches(&segment).map_while(Result::ok).last().map_or(base_offset, |batch| batch.next_offset())
        });
        assert!(
            Offset(end) >= offset || self.durable_election().epoch > epoch,
            "node {} has acknowledged metadata up to offset {offset}, but has fsynced only up to {end}",
            self.id
        );
    }
}
