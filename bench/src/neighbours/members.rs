//! Members of groups with `group.protocol=consumer`: ConsumerGroupHeartbeat 1. They fetch no records.
//!
//! Like the Java consumer, a member sends only the fields that have changed, and acknowledges a new assignment at once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::sleep_until;
use crate::admin::Admin;
use crate::messages::{self, Coordinated, api};
use crate::wire::{Put, Reader, Uuid};

const UNKNOWN_MEMBER_ID: i16 = 25;
const FENCED_MEMBER_EPOCH: i16 = 110;
const LEAVE_EPOCH: i32 = -1;
/// The default of `max.poll.interval.ms`.
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
const BACKOFF: Duration = Duration::from_millis(500);
/// A member gives up after this many errors in a row.
const MAX_FAILURES: u32 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) enum Subscription {
    Topics(Vec<String>),
    Regex(String),
}

type Assignment = Vec<(Uuid, Vec<i32>)>;

/// The state that a member's thread shares.
#[derive(Default)]
struct Status {
    group: String,
    epoch: AtomicI32,
    partitions: AtomicUsize,
    must_leave: AtomicBool,
}

/// Running members. Those of one group are adjacent.
pub(super) struct Members {
    bootstrap: SocketAddr,
    /// The limit of the heartbeat interval that the coordinator sets.
    max_interval: Duration,
    statuses: Vec<Arc<Status>>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Members {
    pub(super) fn new(bootstrap: SocketAddr, max_interval: Duration) -> Self {
        Self { bootstrap, max_interval, statuses: Vec::new(), threads: Vec::new() }
    }

    /// Starts a member for each group name and subscription, one at each interval.
    pub(super) fn join(&mut self, subscriptions: Vec<(String, Subscription)>, interval: Duration) -> Result<()> {
        let begun = Instant::now();
        for (index, (group, subscription)) in (0..).zip(subscriptions) {
            let status = Arc::new(Status { group, ..Status::default() });
            let member = Member {
                status: Arc::clone(&status),
                // A member id has the form of a UUID.
                id: format!("{:010}{index:011}A", std::process::id()),
                subscription,
                bootstrap: self.bootstrap,
                max_interval: self.max_interval,
                coordinator: None,
                assignment: Vec::new(),
                is_acknowledged: false,
            };

            sleep_until(begun + interval * index);
            self.threads.push(thread::Builder::new().spawn(|| member.run())?);
            self.statuses.push(status);
        }
        Ok(())
    }

    /// Waits until the members have divided this many partitions.
    pub(super) fn wait_until_stable(&self, partitions: usize, deadline: Instant) -> Result<()> {
        while !is_stable(&self.statuses, partitions) {
            ensure!(Instant::now() < deadline, "the members have no stable assignment");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Makes all members leave at once, and waits for their responses.
    pub(super) fn leave(self) -> Result<()> {
        for (status, thread) in self.statuses.iter().zip(&self.threads) {
            status.must_leave.store(true, Ordering::Relaxed);
            thread.thread().unpark();
        }
        for thread in self.threads {
            thread.join().ok().context("a member has panicked")??;
        }
        Ok(())
    }
}

/// Whether each member has partitions, they add up to `partitions`, and each group's members have one epoch.
fn is_stable(statuses: &[Arc<Status>], partitions: usize) -> bool {
    let epoch = |status: &Status| status.epoch.load(Ordering::Relaxed);
    let mut owned = statuses.iter().map(|status| status.partitions.load(Ordering::Relaxed));
    owned.clone().sum::<usize>() == partitions
        && owned.all(|count| count > 0)
        && statuses.windows(2).all(|pair| pair[0].group != pair[1].group || epoch(&pair[0]) == epoch(&pair[1]))
}

struct Member {
    status: Arc<Status>,
    id: String,
    subscription: Subscription,
    bootstrap: SocketAddr,
    max_interval: Duration,
    /// The connection is dropped after an error. The first heartbeat of a connection has all fields.
    coordinator: Option<Admin>,
    assignment: Assignment,
    is_acknowledged: bool,
}

impl Member {
    fn run(mut self) -> Result<()> {
        let mut failures = 0;
        loop {
            let is_leaving = self.status.must_leave.load(Ordering::Relaxed);
            match self.heartbeat(is_leaving) {
                Ok(_) if is_leaving => return Ok(()),
                Ok(interval) => {
                    failures = 0;
                    if self.is_acknowledged {
                        thread::park_timeout(interval.min(self.max_interval));
                    }
                }
                Err(error) if failures == MAX_FAILURES => return Err(error),
                Err(_) => {
                    failures += 1;
                    thread::sleep(BACKOFF);
                }
            }
        }
    }

    /// Sends a heartbeat, and returns the interval until the next.
    fn heartbeat(&mut self, is_leaving: bool) -> Result<Duration> {
        let epoch = if is_leaving { LEAVE_EPOCH } else { self.status.epoch.load(Ordering::Relaxed) };
        let request = self.request(epoch, self.coordinator.is_none());
        let mut admin = match self.coordinator.take() {
            Some(admin) => admin,
            None => Admin::connect(
                Admin::connect(self.bootstrap)?.find_coordinator(Coordinated::Group(&self.status.group))?,
            )?,
        };
        let reply = admin.call(request)?;

        let mut reader = admin.open(&reply)?;
        reader.i32()?; // throttle, ms
        let (code, message) = (reader.i16()?, reader.compact_str()?);
        let is_removed = code == UNKNOWN_MEMBER_ID || code == FENCED_MEMBER_EPOCH;
        if is_removed {
            self.status.epoch.store(0, Ordering::Relaxed);
            self.assign(Vec::new());
        }
        ensure!(code == 0 || is_removed && is_leaving, "ConsumerGroupHeartbeat: error code {code} {message}");

        reader.compact_str()?; // member id
        self.status.epoch.store(reader.i32()?, Ordering::Relaxed);
        let interval = Duration::from_millis(reader.i32()?.try_into()?);
        self.is_acknowledged = true;
        let has_assignment = reader.i8()? >= 0;
        if has_assignment {
            self.assign(read_assignment(&mut reader)?);
        }
        self.coordinator = Some(admin);
        Ok(interval)
    }

    fn assign(&mut self, assignment: Assignment) {
        self.status
            .partitions
            .store(assignment.iter().map(|(_, partitions)| partitions.len()).sum(), Ordering::Relaxed);
        self.is_acknowledged = assignment == self.assignment;
        self.assignment = assignment;
    }

    fn request(&self, epoch: i32, is_full: bool) -> Vec<u8> {
        messages::frame(api::CONSUMER_GROUP_HEARTBEAT, 1, |out| {
            out.compact_str(&self.status.group);
            out.compact_str(&self.id);
            out.i32(epoch);
            out.compact_null(); // instance id
            out.compact_null(); // rack
            out.i32(if is_full { REBALANCE_TIMEOUT_MS } else { -1 });

            match &self.subscription {
                Subscription::Topics(names) if is_full => {
                    out.compact_len(names.len());
                    for name in names {
                        out.compact_str(name);
                    }
                    out.compact_null(); // regex
                }
                Subscription::Regex(regex) if is_full => {
                    out.compact_len(0); // topic names
                    out.compact_str(regex);
                }
                _ => {
                    out.compact_null(); // topic names
                    out.compact_null(); // regex
                }
            }
            out.compact_null(); // assignor

            if is_full || !self.is_acknowledged {
                put_assignment(out, &self.assignment);
            } else {
                out.compact_null();
            }
            out.no_tags();
        })
    }
}

fn put_assignment(out: &mut Vec<u8>, assignment: &Assignment) {
    out.compact_len(assignment.len());
    for (topic, partitions) in assignment {
        out.raw(topic);
        out.compact_len(partitions.len());
        for partition in partitions {
            out.i32(*partition);
        }
        out.no_tags();
    }
}

fn read_assignment(reader: &mut Reader<'_>) -> Result<Assignment> {
    let mut assignment = Vec::new();
    for _ in 0..reader.compact_len()?.unwrap_or(0) {
        let topic = reader.uuid()?;
        let partitions = (0..reader.compact_len()?.unwrap_or(0)).map(|_| reader.i32()).collect::<Result<_>>()?;
        reader.skip_tags()?;
        assignment.push((topic, partitions));
    }
    Ok(assignment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_stable_once_all_members_have_one_epoch_and_all_partitions() {
        let check = |members: [(&str, i32, usize); 2]| {
            let status = |(group, epoch, partitions): (&str, i32, usize)| {
                let group = group.to_owned();
                Arc::new(Status { group, epoch: epoch.into(), partitions: partitions.into(), ..Status::default() })
            };
            is_stable(&members.map(status), 4)
        };

        assert!(check([("a", 3, 2), ("a", 3, 2)]));
        assert!(check([("a", 2, 2), ("b", 3, 2)]));
        assert!(!check([("a", 2, 2), ("a", 3, 2)]));
        assert!(!check([("a", 3, 2), ("a", 3, 1)]));
        assert!(!check([("a", 3, 4), ("a", 3, 0)]));
    }
}
