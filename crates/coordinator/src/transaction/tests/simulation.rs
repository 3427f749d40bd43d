//! Random simulation of transactions. Producers follow the protocol, are killed, fence each other, and use old and new
//! versions. Requests and responses are lost, delayed and duplicated. Writes fail or stay uncommitted, clocks jump,
//! marker writes fail, and the process crashes at any moment. The invariants are:
//!
//! - no transaction is committed in one partition and aborted in another, and none contains another's records;
//! - every partition that acknowledged a transaction's record has the outcome that its producer was given;
//! - at the end no transaction is open in any partition;
//! - a group's offsets are those of the last committed transaction.

mod client;
mod partition;
mod server;

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Operation, Request, Response};
use server::Server;

use milena_testkit::seeds;

use super::*;

const IDS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 10_000;
const RUNS: u64 = 40;
/// Length of a run that is repeated once per step.
const SHORT: usize = 300;
/// Percentages of requests and responses that are lost and duplicated.
const LOST: u32 = 8;
const DOUBLED: u32 = 8;

struct World {
    server: Server,
    rng: fastrand::Rng,
    clients: Vec<Client>,
    requests: Vec<Request>,
    responses: Vec<Response>,
    /// The outcomes reported to producers, by transaction number.
    promised: BTreeMap<u64, bool>,
    /// Partitions that have acknowledged records of a transaction.
    acknowledged: BTreeSet<(u64, usize)>,
    next_transaction: u64,
    next_request: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let server = Server::new(&mut rng);
        Self {
            server,
            rng,
            clients: Vec::new(),
            requests: Vec::new(),
            responses: Vec::new(),
            promised: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            next_transaction: 0,
            next_request: 0,
        }
    }

    fn step(&mut self) {
        let id = IDS[self.rng.usize(..IDS.len())];
        match self.rng.u32(..1000) {
            0..2 => self.succeed(id),
            2..250 => self.act(id),
            250..520 => self.deliver_request(),
            520..800 => self.deliver_response(),
            800..960 => self.server.work(&mut self.rng, true),
            960..964 => self.server.let_time_pass(&mut self.rng),
            964..968 => self.server.toggle_faults(&mut self.rng),
            968..970 => self.restart(),
            970 => self.server.jump(&mut self.rng),
            _ => {}
        }
        self.collect_responses();
    }

    /// A new client takes over a transactional id. The previous one may still be alive.
    fn succeed(&mut self, id: &'static str) {
        let dies = self.rng.bool();
        self.clients.iter_mut().filter(|client| client.id == id && dies).for_each(|client| client.is_dead = true);
        let version = if self.server.version == 0 || self.rng.u32(..4) == 0 { 0 } else { 2 };
        self.clients.push(Client::new(id, version));
    }

    /// A client sends its next request, or retries an unanswered one.
    fn act(&mut self, id: &'static str) {
        let living = self.clients.iter().enumerate().filter(|(_, client)| client.id == id && !client.is_dead);
        let Some(at) = self.rng.choice(living.map(|(at, _)| at).collect::<Vec<_>>()) else { return self.succeed(id) };
        let client = &mut self.clients[at];
        let call = match client.waiting.clone() {
            // Usually keep waiting for the response.
            Some((number, _)) if number > 0 && self.rng.u32(..32) > 0 => return,
            Some((_, call)) => call,
            None => client.next(&mut self.rng, &mut self.next_transaction),
        };
        self.next_request += 1;
        client.waiting = Some((self.next_request, call.clone()));
        // Before version 2, a delayed request cannot be distinguished from one of the next transaction.
        if client.version < 2 {
            self.requests.retain(|request| request.client != at);
            self.server.forget(at);
        }
        self.requests.push(Request {
            client: at,
            number: self.next_request,
            id: client.id,
            version: client.version,
            call,
        });
    }

    fn deliver_request(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let at = self.rng.usize(..self.requests.len());
        let request = match self.rng.u32(..100) {
            chance if chance < LOST => {
                self.requests.swap_remove(at);
                return;
            }
            chance if chance < LOST + DOUBLED => self.requests[at].clone(),
            _ => self.requests.swap_remove(at),
        };
        self.server.take(request);
    }

    fn collect_responses(&mut self) {
        self.responses.extend(self.server.take_responses());
    }

    fn deliver_response(&mut self) {
        if self.responses.is_empty() {
            return;
        }
        let at = self.rng.usize(..self.responses.len());
        let response = self.responses.swap_remove(at);
        if self.rng.u32(..100) < LOST {
            return;
        }
        let client = &mut self.clients[response.client];
        let Some((_, call)) = client.waiting.take_if(|(number, _)| *number == response.number && !client.is_dead)
        else {
            return;
        };
        match (&call, response.outcome) {
            (Operation::Write { transaction, partition, .. }, Ok(_)) => {
                self.acknowledged.insert((*transaction, *partition));
            }
            (Operation::End { transaction, committed, .. }, Ok(_)) => {
                let before = self.promised.insert(*transaction, *committed);
                assert_eq!(before, None, "transaction {transaction} has ended twice");
            }
            _ => {}
        }
        client.learn(&call, response.outcome);
    }

    /// Crashes and restarts the server. Requests and responses in flight are lost.
    fn restart(&mut self) {
        self.requests.clear();
        self.responses.clear();
        self.server.restart(&mut self.rng);
    }

    /// Stops all faults and requests, and advances time until all transactions have ended.
    fn heal(&mut self) {
        self.requests.clear();
        self.server.heal(&mut self.rng);
    }

    fn check(&mut self) {
        let ends = self.server.ends();
        let mut by_transaction: BTreeMap<u64, BTreeSet<bool>> = BTreeMap::new();
        for ((transaction, _), committed) in &ends {
            by_transaction.entry(*transaction).or_default().insert(*committed);
        }
        for (transaction, ends) in by_transaction {
            assert_eq!(ends.len(), 1, "transaction {transaction} is torn");
        }
        for (transaction, partition) in &self.acknowledged {
            let end = ends.get(&(*transaction, *partition));
            assert!(end.is_some(), "transaction {transaction} has lost its records in partition {partition}");
            if let Some(promised) = self.promised.get(transaction) {
                assert_eq!(
                    end,
                    Some(promised),
                    "transaction {transaction} in partition {partition} did not end as acknowledged"
                );
            }
        }
        self.server.check();
    }
}

#[test]
fn no_transaction_is_torn_lost_or_open_for_ever() {
    let (mut committed, mut aborted) = (0, 0);
    for seed in seeds(RUNS) {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.heal();
        world.check();
        committed += world.promised.values().filter(|committed| **committed).count();
        aborted += world.promised.values().filter(|committed| !**committed).count();
    }
    assert!(committed > 0 && aborted > 0, "{committed} committed and {aborted} aborted transactions are too few");
}

#[test]
fn the_process_may_crash_at_every_step() {
    for seed in seeds(4) {
        for step in 0..SHORT {
            println!("MILENA_SEED={seed}, restart at step {step}");
            let mut world = World::new(seed);
            (0..step).for_each(|_| world.step());
            world.restart();
            // Producers are slow to retry lost requests, so the run is extended.
            (step..2 * SHORT).for_each(|_| world.step());
            world.heal();
            world.check();
        }
    }
}
