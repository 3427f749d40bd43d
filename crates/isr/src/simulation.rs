//! One partition on three brokers and a model of the controller, under seeded faults: lost and reordered messages, late
//! metadata, fencing, and restarts that lose the end of the log. The invariants are checked after every step.

mod controller;

use std::time::Duration;

use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

use crate::{AlterPartitionOutcome, CommitTicket, FollowerFetch, IsrProposal, LogOffsets, ReplicaState};
use controller::{BROKERS, Controller, MIN_ISR};

const MAX_LAG: Duration = Duration::from_millis(300);

/// A record: the epoch in which it was appended, and a unique number.
type Record = (LeaderEpoch, u32);

struct Broker {
    state: ReplicaState,
    epoch: BrokerEpoch,
    /// The index of the last metadata version that it has applied.
    applied: usize,
    log: Vec<Record>,
    high_watermark: usize,
    /// Produce requests with acks=all.
    waiting: Vec<(CommitTicket, Record)>,
}

enum Message {
    Fetch {
        to: usize,
        from: usize,
        broker_epoch: BrokerEpoch,
        epoch: LeaderEpoch,
        offset: usize,
        last: Option<LeaderEpoch>,
    },
    Records {
        to: usize,
        epoch: LeaderEpoch,
        offset: usize,
        records: Vec<Record>,
        high_watermark: usize,
    },
    Diverging {
        to: usize,
        epoch: LeaderEpoch,
        offset: usize,
        common: Option<LeaderEpoch>,
        end: usize,
    },
    AlterPartition {
        from: usize,
        broker_epoch: BrokerEpoch,
        proposal: IsrProposal,
    },
    Altered {
        to: usize,
        broker_epoch: BrokerEpoch,
        proposal: IsrProposal,
        outcome: AlterPartitionOutcome,
    },
}

/// A defect that the invariants must reveal.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    IgnoreMinIsr,
    ForgetProposal,
    IgnoreTicketEpoch,
    IgnoreDivergence,
}

struct Cluster {
    rng: fastrand::Rng,
    fault: Option<Fault>,
    now: Duration,
    controller: Controller,
    brokers: Vec<Broker>,
    network: Vec<Message>,
    /// The longest prefix that was ever below a high watermark.
    committed: Vec<Record>,
    produced: u32,
    acknowledged: usize,
}

fn offset(len: usize) -> Offset {
    Offset(len as i64)
}

fn id(index: usize) -> BrokerId {
    BrokerId(index as i32)
}

/// The largest epoch of `log` up to `epoch`, and the offset at which it ends.
fn epoch_end(log: &[Record], epoch: Option<LeaderEpoch>) -> (Option<LeaderEpoch>, usize) {
    let end = log.partition_point(|record| Some(record.0) <= epoch);
    (log[..end].last().map(|record| record.0), end)
}

impl Cluster {
    fn new(seed: u64, fault: Option<Fault>) -> Self {
        let controller = Controller::new();
        let broker = |index| {
            let (mut state, epoch) = (ReplicaState::new(id(index)), controller.current().epochs[index]);
            state.apply(&controller.current().leadership, Offset(0));
            Broker { state, epoch, applied: 0, log: Vec::new(), high_watermark: 0, waiting: Vec::new() }
        };
        let (rng, brokers) = (fastrand::Rng::with_seed(seed), (0..BROKERS).map(broker).collect());
        let (now, network, committed, produced, acknowledged) = Default::default();
        Self { rng, fault, now, controller, brokers, network, committed, produced, acknowledged }
    }

    fn leader_epoch(&self, broker: usize) -> LeaderEpoch {
        self.controller.versions[self.brokers[broker].applied].leadership.leader_epoch
    }

    fn step(&mut self, has_faults: bool) -> Result<(), String> {
        self.now += Duration::from_millis(1);
        let at = self.rng.usize(..BROKERS);
        match self.rng.u32(..1000) {
            0..100 => self.produce(at),
            100..300 => self.fetch(at),
            300..340 => self.apply_metadata(at),
            340..400 => self.maintain_isr(at),
            400..410 => self.controller.unfence(at),
            410..413 if has_faults => self.controller.fence(at),
            413 if has_faults => self.restart(at),
            414 if has_faults => self.now += MAX_LAG,
            415..417 if has_faults => self.controller.elect_another(at),
            draw if !self.network.is_empty() => {
                let message = self.network.swap_remove(self.rng.usize(..self.network.len()));
                if !(has_faults && draw < 450) {
                    self.deliver(message);
                }
            }
            _ => {}
        }
        (0..BROKERS).try_for_each(|at| self.commit(at))?;
        self.check()
    }

    fn produce(&mut self, at: usize) {
        let (leader_epoch, broker) = (self.leader_epoch(at), &mut self.brokers[at]);
        if broker.state.leading().is_some() {
            self.produced += 1;
            let record = (leader_epoch, self.produced);
            broker.log.push(record);
            broker.waiting.push((CommitTicket { leader_epoch, end_offset: offset(broker.log.len()) }, record));
        }
    }

    fn fetch(&mut self, from: usize) {
        let (epoch, Broker { state, log, epoch: broker_epoch, .. }) = (self.leader_epoch(from), &self.brokers[from]);
        if let Some(to) = state.leader().map(|leader| leader.0 as usize).filter(|&to| to != from) {
            let (offset, last) = (log.len(), log.last().map(|record| record.0));
            self.network.push(Message::Fetch { to, from, broker_epoch: *broker_epoch, epoch, offset, last });
        }
    }

    fn apply_metadata(&mut self, at: usize) {
        let broker = &mut self.brokers[at];
        broker.applied = self.rng.usize(broker.applied..self.controller.versions.len());
        broker.state.apply(&self.controller.versions[broker.applied].leadership, offset(broker.log.len()));
    }

    fn maintain_isr(&mut self, from: usize) {
        let broker = &mut self.brokers[from];
        let Some(leader) = broker.state.leading() else { return };
        let metadata = &self.controller.versions[broker.applied];
        leader.check_lag(offset(broker.log.len()), self.now, MAX_LAG, |id| metadata.active[id.0 as usize]);
        let Some(proposal) = leader.proposal().cloned() else { return };
        if self.fault == Some(Fault::ForgetProposal) {
            leader.on_alter_partition(&proposal, &AlterPartitionOutcome::Rejected);
        }
        // One request is in flight at a time. It is sent again if it or its response is lost.
        let is_own = |message: &Message| matches!(message, Message::AlterPartition { from: it, .. } | Message::Altered { to: it, .. } if *it == from);
        if !self.network.iter().any(is_own) {
            self.network.push(Message::AlterPartition { from, broker_epoch: broker.epoch, proposal });
        }
    }

    /// An unclean restart, which may lose the end of the log unless no other replica could take over.
    fn restart(&mut self, at: usize) {
        let has_successor = self.controller.electable().any(|other| other != at);
        self.controller.register(at, has_successor);
        let broker = &mut self.brokers[at];
        if has_successor {
            broker.log.truncate(self.rng.usize(..=broker.log.len()));
        }
        broker.high_watermark = self.rng.usize(..=broker.high_watermark.min(broker.log.len()));
        (broker.state, broker.epoch) = (ReplicaState::new(id(at)), self.controller.current().epochs[at]);
        (broker.applied, broker.waiting) = (self.controller.versions.len() - 1, Vec::new());
        self.apply_metadata(at);
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Fetch { to, from, broker_epoch, epoch, offset, last } if epoch == self.leader_epoch(to) => {
                self.serve_fetch(to, from, broker_epoch, offset, last);
            }
            Message::Records { to, epoch, offset, records, high_watermark } if self.awaits(to, epoch, offset) => {
                let follower = &mut self.brokers[to];
                follower.log.extend(records);
                follower.high_watermark = follower.high_watermark.max(high_watermark.min(follower.log.len()));
            }
            Message::Diverging { to, epoch, offset, common, end } if self.awaits(to, epoch, offset) => {
                let log = &mut self.brokers[to].log;
                log.truncate(end.min(epoch_end(log, common).1));
            }
            Message::AlterPartition { from, broker_epoch, proposal } => {
                let outcome = self.controller.alter_partition(from, broker_epoch, &proposal);
                self.network.extend(outcome.map(|outcome| Message::Altered {
                    to: from,
                    broker_epoch,
                    proposal,
                    outcome,
                }));
            }
            Message::Altered { to, broker_epoch, proposal, outcome } if broker_epoch == self.brokers[to].epoch => {
                self.brokers[to].state.leading().into_iter().for_each(|it| it.on_alter_partition(&proposal, &outcome));
            }
            _ => {}
        }
    }

    /// Whether a Fetch response fits the follower's present position. Its other responses are void then.
    fn awaits(&mut self, follower: usize, epoch: LeaderEpoch, offset: usize) -> bool {
        let fits = self.leader_epoch(follower) == epoch && self.brokers[follower].log.len() == offset;
        self.network.retain(|message| {
            !matches!(message, Message::Records { to, .. } | Message::Diverging { to, .. } | Message::Fetch { from: to, .. } if fits && *to == follower)
        });
        fits
    }

    fn serve_fetch(&mut self, at: usize, to: usize, broker_epoch: BrokerEpoch, from: usize, last: Option<LeaderEpoch>) {
        let (epoch, broker) = (self.leader_epoch(at), &mut self.brokers[at]);
        let metadata = &self.controller.versions[broker.applied];
        let Some(leader) = broker.state.leading().filter(|_| broker_epoch >= metadata.epochs[to]) else { return };
        let (common, end) = epoch_end(&broker.log, last);
        let is_ignored = self.fault == Some(Fault::IgnoreDivergence) && from <= broker.log.len();
        let response = if (common < last || end < from) && !is_ignored {
            Message::Diverging { to, epoch, offset: from, common, end }
        } else {
            let is_eligible = metadata.active[to] && broker_epoch == metadata.epochs[to];
            let (broker_epoch, log_start) = (Some(broker_epoch), Offset(0));
            let fetch = FollowerFetch {
                id: id(to),
                broker_epoch,
                is_eligible,
                offset: offset(from),
                log_start,
                released: None,
            };
            let log = LogOffsets { high_watermark: offset(broker.high_watermark), log_end: offset(broker.log.len()) };
            leader.on_fetch(fetch, log, self.now, MAX_LAG);
            let records = broker.log[from..].iter().copied().take(self.rng.usize(1..40)).collect();
            Message::Records { to, epoch, offset: from, records, high_watermark: broker.high_watermark }
        };
        // A restarted follower has another connection.
        if broker_epoch == self.brokers[to].epoch {
            self.network.push(response);
        }
    }

    /// Advances a leader's high watermark, and acknowledges what is committed.
    fn commit(&mut self, at: usize) -> Result<(), String> {
        let (epoch, broker) = (self.leader_epoch(at), &mut self.brokers[at]);
        if let Some(leader) = broker.state.leading() {
            let limit = leader.high_watermark_limit(if self.fault == Some(Fault::IgnoreMinIsr) { 1 } else { MIN_ISR });
            broker.high_watermark = limit.clamp(offset(broker.high_watermark), offset(broker.log.len())).0 as usize;
        }
        let visible = broker.log.get(..broker.high_watermark).ok_or("a log was truncated below its high watermark")?;
        self.committed.extend(visible.iter().skip(self.committed.len()));
        if !self.committed.starts_with(visible) {
            return Err(format!("broker {at} shows other records than were committed"));
        }
        for (ticket, record) in std::mem::take(&mut broker.waiting) {
            let ticket = broker.state.carry_over(ticket).unwrap_or(ticket);
            let epoch = if self.fault == Some(Fault::IgnoreTicketEpoch) { ticket.leader_epoch } else { epoch };
            match ticket.is_committed(offset(broker.high_watermark), epoch) {
                None => broker.waiting.push((ticket, record)),
                Some(false) => {}
                Some(true) if self.committed[ticket.end_offset.0 as usize - 1] == record => self.acknowledged += 1,
                Some(true) => return Err(format!("{record:?} was acknowledged but is lost")),
            }
        }
        Ok(())
    }

    /// Every replica that the controller could elect has all committed records.
    fn check(&self) -> Result<(), String> {
        let lacking = self.controller.electable().find(|&at| !self.brokers[at].log.starts_with(&self.committed));
        lacking.map_or(Ok(()), |at| Err(format!("broker {at} is electable but lacks committed records")))
    }

    /// Runs with faults, then without until the ISR is whole and writes succeed again.
    fn run(&mut self) -> Result<(), String> {
        (0..4000).try_for_each(|_| self.step(true))?;
        let before = self.acknowledged;
        for _ in 0..20_000 {
            self.step(false)?;
            if self.acknowledged > before && self.controller.current().leadership.isr.len() == BROKERS {
                return Ok(());
            }
        }
        Err(format!("no progress: {:?}", self.controller.current().leadership))
    }
}

#[test]
fn no_committed_record_is_lost_and_the_isr_recovers() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = number("MILENA_SEED").map_or(0..100 * number("MILENA_ROUNDS").unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        assert_eq!(Cluster::new(seed, None).run(), Ok(()), "MILENA_SEED={seed} repeats this failure");
    }
}

#[test]
fn the_invariants_reveal_planted_defects() {
    for fault in [Fault::IgnoreMinIsr, Fault::ForgetProposal, Fault::IgnoreTicketEpoch, Fault::IgnoreDivergence] {
        let is_unsafe = |seed| Cluster::new(seed, Some(fault)).run().is_err_and(|why| !why.starts_with("no progress"));
        assert!((0..200).any(is_unsafe), "{fault:?} went unnoticed");
    }
}
