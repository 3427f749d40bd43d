//! Random simulation of groups. Members of both protocols join, leave, crash and switch protocol. Requests and
//! responses are lost or delayed, appends are rejected, the coordinator crashes and loses uncommitted writes, and the wall
//! clock jumps. No partition may have two owners, and no commit may be lost or reappear. After the faults end, every
//! member must have its share.

mod client;

use std::collections::BTreeSet;

use client::{Call, Client, Kind};

use milena_testkit::seeds;

use super::consumers::with_partitions;
use super::*;
use crate::group::Migration;

const MEMBERS: usize = 3;
const PARTITIONS: usize = 7;
const SESSION_MS: i64 = 45_000;
const RUNS: u64 = 12;
/// Length of a run that is repeated once per step.
const SHORT: usize = 60;

/// A request in flight.
struct Flight {
    sent: i64,
    arrives: i64,
    /// When the client times out.
    deadline: i64,
    loses_reply: bool,
    call: Option<Call>,
    ticket: Option<Ticket>,
    commits: Option<(i32, i64)>,
}

/// The commits of one partition. Each commit's offset is its position in arrival order.
#[derive(Debug, Default)]
struct Commits {
    last_sent: i64,
    /// Lower bound on the committed offset: this commit was acknowledged or read.
    floor: i64,
    rejected: BTreeSet<i64>,
}

struct World {
    seed: u64,
    rng: fastrand::Rng,
    harness: Group,
    /// Number of committed batches while the high watermark is stalled.
    committed: Option<usize>,
    clients: Vec<Client>,
    flights: Vec<Option<Flight>>,
    /// Requests whose clients have timed out.
    late: Vec<(i64, Call)>,
    commits: Vec<Commits>,
    /// Which protocols clients start with.
    kinds: Vec<Kind>,
    /// Whether requests and responses are lost and delayed.
    faults_enabled: bool,
}

impl World {
    fn new(seed: u64, kinds: &[Kind], migration: Migration) -> Self {
        let mut harness = with_partitions(PARTITIONS);
        harness.settings.migration = migration;
        (harness.settings.max_size, harness.settings.consumer_max_size) = (50, 50);
        let client = |number: usize| Client::new(number, (number == 0).then(|| "i".to_owned()));
        Self {
            seed,
            rng: fastrand::Rng::with_seed(seed),
            harness,
            committed: None,
            clients: (0..MEMBERS).map(client).collect(),
            flights: (0..MEMBERS).map(|_| None).collect(),
            late: Vec::new(),
            commits: (0..PARTITIONS).map(|_| Commits::default()).collect(),
            kinds: kinds.to_vec(),
            faults_enabled: true,
        }
    }

    fn now(&self) -> i64 {
        self.harness.log.now.ticks_ms
    }

    fn step(&mut self) {
        self.harness.advance(self.rng.i64(0..4_000));
        match self.rng.u32(..100) {
            0..3 => self.restart(),
            3..5 => self.harness.log.now.wall_ms += self.rng.i64(-100_000..100_000),
            5..9 if self.committed.is_none() => {
                self.committed = Some(self.harness.log.batches.len());
                self.harness.log.commits = false;
            }
            9..30 => self.commit_all(),
            30..33 => self.harness.log.failure = Some(ErrorCode::NOT_ENOUGH_REPLICAS),
            _ => {}
        }
        let at = self.rng.usize(..MEMBERS);
        self.act(at);
        self.deliver();
        self.check();
    }

    /// Crashes the coordinator, losing uncommitted writes, and starts a new one.
    fn restart(&mut self) {
        let mut harness = std::mem::replace(&mut self.harness, with_partitions(1));
        if let Some(committed) = self.committed.take() {
            harness.log.batches.truncate(committed);
        }
        self.harness = harness.restart();
        for flight in self.flights.iter_mut().flatten() {
            (flight.loses_reply, flight.ticket) = (flight.loses_reply || flight.ticket.is_some(), None);
        }
    }

    fn commit_all(&mut self) {
        self.committed = None;
        (self.harness.log.commits, self.harness.log.failure) = (true, None);
        self.harness.drive();
    }

    fn act(&mut self, at: usize) {
        let now = self.now();
        let client = &mut self.clients[at];
        client.expire(now);
        match self.rng.u32(..100) {
            _ if !client.runs => {
                client.start(self.kinds[self.rng.usize(..self.kinds.len())]);
                self.flights[at] = None;
            }
            0..3 if self.faults_enabled => self.end(at, false),
            3..6 if self.faults_enabled => self.end(at, true),
            _ => {}
        }
        if self.clients[at].runs && self.flights[at].is_none() {
            let call = self.clients[at].next_call(&mut self.rng);
            let takes = if self.faults_enabled && self.rng.u32(..4) == 0 { self.rng.i64(0..20_000) } else { 0 };
            let is_lost = self.faults_enabled && self.rng.u32(..12) == 0;
            self.flights[at] = Some(Flight {
                sent: now,
                arrives: now + takes,
                deadline: now + if matches!(call, Call::Join(_)) { 120_000 } else { 30_000 },
                loses_reply: self.faults_enabled && self.rng.u32(..12) == 0,
                call: Some(call).filter(|_| !is_lost),
                ticket: None,
                commits: None,
            });
        }
    }

    /// Stops a client, with or without a leave request.
    fn end(&mut self, at: usize, sends_leave: bool) {
        let leave_request = self.clients[at].leave().filter(|_| sends_leave);
        self.drop_flight(at);
        if let Some(call) = leave_request {
            // The client has already revoked its partitions.
            call.send(&mut self.harness);
        }
        self.clients[at].stop();
    }

    fn drop_flight(&mut self, at: usize) {
        let Some(flight) = self.flights[at].take() else { return };
        if let Some(call) = flight.call.filter(Call::may_come_late) {
            self.late.push((flight.arrives + self.rng.i64(0..60_000), call));
        }
    }

    fn deliver(&mut self) {
        let now = self.now();
        let due = |(arrives, _): &(i64, Call)| *arrives <= now;
        for (_, call) in self.late.extract_if(.., |late| due(late)).collect::<Vec<_>>() {
            self.send(call);
        }
        for at in 0..MEMBERS {
            let Some(flight) = &mut self.flights[at] else { continue };
            if flight.arrives <= now
                && let Some(call) = flight.call.take()
            {
                let (ticket, commits) = self.send(call);
                if let Some(flight) = &mut self.flights[at] {
                    (flight.ticket, flight.commits) = (Some(ticket), commits);
                }
            }
            self.record_heartbeat(at);
        }
    }

    /// Sends a request to the coordinator. A commit gets the next offset in arrival order.
    fn send(&mut self, call: Call) -> (Ticket, Option<(i32, i64)>) {
        let Call::Commit(partition, mut request) = call else { return (call.send(&mut self.harness), None) };
        let commits = &mut self.commits[partition as usize];
        commits.last_sent += 1;
        request.topics[0].partitions[0].committed_offset = commits.last_sent;
        let last_sent = commits.last_sent;
        (Call::Commit(partition, request).send(&mut self.harness), Some((partition, last_sent)))
    }

    fn record_heartbeat(&mut self, at: usize) {
        let now = self.now();
        let Some(flight) = &self.flights[at] else { return };
        let reply = flight.ticket.and_then(|ticket| self.harness.reply(ticket));
        if let (Some(Reply::Commit(topics)), Some((partition, offset))) = (&reply, flight.commits) {
            let commits = &mut self.commits[partition as usize];
            match topics[0].partitions[0].error_code {
                0 => commits.floor = commits.floor.max(offset),
                _ => drop(commits.rejected.insert(offset)),
            }
        }
        match reply {
            Some(reply) if !flight.loses_reply => {
                let sent = flight.sent;
                self.flights[at] = None;
                self.clients[at].record_heartbeat(sent, &reply);
            }
            _ if now >= flight.deadline => self.drop_flight(at),
            _ => {}
        }
    }

    fn check(&mut self) {
        let now = self.now();
        let valid = |client: &&Client| client.runs && now - client.last_heartbeat < SESSION_MS;
        let mut seen = BTreeSet::new();
        for client in self.clients.iter().filter(valid) {
            for partition in &client.owned {
                assert!(seen.insert(*partition), "seed {}: partition {partition} has two owners", self.seed);
            }
        }
        if self.committed.is_some() {
            return;
        }
        for (partition, commits) in (0..).zip(&mut self.commits) {
            let offset = fetch(&mut self.harness, partition).max(0);
            assert!(offset >= commits.floor, "seed {}: commit {} is gone for {offset}", self.seed, commits.floor);
            assert!(!commits.rejected.contains(&offset), "seed {}: rejected commit {offset} was stored", self.seed);
            commits.floor = offset;
        }
    }

    /// Runs all clients without faults until the sessions of dead members have expired.
    fn settle(&mut self) {
        self.faults_enabled = false;
        self.commit_all();
        for _ in 0..120 {
            self.harness.advance(3_000);
            for at in 0..MEMBERS {
                self.act(at);
            }
            self.deliver();
            self.check();
        }
        let mut shares: Vec<_> = self.clients.iter().map(|client| client.owned.len()).collect();
        shares.sort_unstable();
        assert_eq!(shares, [2, 2, 3], "seed {}: {:#?}", self.seed, self.clients);
    }
}

fn simulate(seed: u64, kinds: &[Kind], migration: Migration) {
    let mut world = World::new(seed, kinds, migration);
    for _ in 0..400 {
        world.step();
    }
    world.settle();
}

const CONSUMER: Kind = Kind::Consumer;
const EAGER: Kind = Kind::Classic { eager: true };
const COOPERATIVE: Kind = Kind::Classic { eager: false };
const BIDIRECTIONAL: Migration = Migration { upgrades: true, downgrades: true };

#[test]
fn members_of_the_consumer_protocol_share_and_commit() {
    seeds(RUNS).for_each(|seed| simulate(seed, &[CONSUMER], BIDIRECTIONAL));
}

#[test]
fn members_of_the_classic_protocol_share_and_commit() {
    seeds(RUNS).for_each(|seed| simulate(seed, &[EAGER], BIDIRECTIONAL));
    seeds(RUNS).for_each(|seed| simulate(seed, &[COOPERATIVE], BIDIRECTIONAL));
}

#[test]
fn members_of_both_protocols_share_and_commit() {
    seeds(RUNS).for_each(|seed| simulate(seed, &[CONSUMER, EAGER], BIDIRECTIONAL));
    seeds(RUNS).for_each(|seed| simulate(seed, &[CONSUMER, COOPERATIVE], BIDIRECTIONAL));
}

#[test]
fn a_group_that_cannot_be_downgraded_keeps_working() {
    let upgrades = Migration { upgrades: true, downgrades: false };
    seeds(RUNS).for_each(|seed| simulate(seed, &[CONSUMER, COOPERATIVE, COOPERATIVE], upgrades));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_coordinator_may_crash_at_every_step() {
    let mixes = [&[CONSUMER][..], &[EAGER], &[CONSUMER, COOPERATIVE]];
    for seed in seeds(3) {
        for step in 0..SHORT {
            println!("MILENA_SEED={seed}, restart at step {step}");
            let mut world = World::new(seed, mixes[seed as usize % mixes.len()], BIDIRECTIONAL);
            (0..step).for_each(|_| world.step());
            world.restart();
            (step..SHORT).for_each(|_| world.step());
            world.settle();
        }
    }
}
