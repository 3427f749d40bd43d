//! `kbench beside`: times a bystander while a neighbour loads the same cluster.
//!
//! A neighbour prepares, acts during the window, and cleans up, so that the next one can use the same cluster. Each client
//! is a thread with blocking connections, because it must follow its leader or coordinator through a failover.

mod acls;
mod bystander;
mod members;
mod storm;
mod topics;
mod transactions;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::admin::{Admin, WAIT_TIMEOUT, retry};
use crate::batch::{self, BatchSpec, Codec, Payload};
use crate::cli::{Neighbour, NeighbourArgs, Target};
use crate::messages;
use crate::metadata::Metadata;
use crate::report::{self, Meter};
use crate::run::own_name;
use members::{Members, Subscription};
use topics::{ORDER_PARTITIONS, TENANT_TOPICS};

/// These names have the same Java hash code, so one partition of `__consumer_offsets` holds both groups.
const NEIGHBOUR_GROUP: &str = "kbench-Aa";
const BYSTANDER_GROUP: &str = "kbench-BB";

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The window of `group-start` ends after this time, even if the group is not stable.
const STABLE_TIMEOUT: Duration = Duration::from_secs(60);
const ARCHIVE_TOPIC: &str = "kbench-archive";

struct Run<'a> {
    target: &'a Target,
    args: &'a NeighbourArgs,
}

/// Creates the topics, transactional ids or ACLs that a neighbour needs. They remain.
pub(crate) fn set_up(target: &Target, args: &NeighbourArgs) -> Result<Value> {
    let run = Run { target, args };
    let mut admin = Admin::connect(target.addr)?;
    let meter = Meter::start(&target.pid)?;

    if matches!(args.neighbour, Neighbour::GroupStart | Neighbour::Metadata) {
        topics::create(&mut admin, &run.order_topics(), ORDER_PARTITIONS)?;
    }
    if matches!(args.neighbour, Neighbour::GroupStop | Neighbour::RegexTopics | Neighbour::Metadata) {
        topics::create(&mut admin, &topics::of_tenants(run.tenants()), 1)?;
    }
    if args.neighbour == Neighbour::ListTransactions {
        transactions::initialize(target.addr, run.checkpoints())?;
    }
    if args.neighbour == Neighbour::DeleteAcls {
        acls::create(&mut admin, 0..run.scaled(60_000))?;
    }
    Ok(report::usage(target, 0, &meter.stop()?))
}

/// Measures the bystander beside a neighbour that is set up.
pub(crate) fn measure(target: &Target, args: &NeighbourArgs) -> Result<Value> {
    let run = Run { target, args };
    match args.neighbour {
        Neighbour::None => run.window(|_| Ok(None)),
        Neighbour::GroupStart => run.start_group(),
        Neighbour::GroupStop => run.stop_group(),
        Neighbour::RegexTopics => run.create_topics(),
        Neighbour::ListTransactions => run.list_transactions(),
        Neighbour::Recompression => run.recompress(),
        Neighbour::TlsStorm => run.reconnect(),
        Neighbour::Metadata => run.list_topics(),
        Neighbour::DeleteAcls => run.delete_acls(),
    }
}

impl Run<'_> {
    fn scaled(&self, count: u32) -> u32 {
        ((f64::from(count) * self.args.scale).round() as u32).max(1)
    }

    fn order_topics(&self) -> Vec<String> {
        topics::of_orders(self.scaled(100))
    }

    fn tenants(&self) -> u32 {
        self.scaled(1000)
    }

    fn checkpoints(&self) -> u32 {
        self.scaled(1000)
    }

    /// Runs the bystander while the neighbour acts. `act` gets the end of the window, and returns the report's `work`.
    fn window(&self, act: impl FnOnce(Instant) -> Result<Option<f64>> + Send) -> Result<Value> {
        let clients = if self.args.no_bystander { Vec::new() } else { bystander::connect(self.target)? };
        let duration = Duration::try_from_secs_f64(self.args.duration)?;
        let spinners = if self.args.busy { thread::available_parallelism()?.get() } else { 0 };
        let ended = OnceLock::new();
        let is_drained = AtomicBool::new(false);
        let meter = Meter::start(&self.target.pid)?;

        thread::scope(|scope| {
            for _ in 0..spinners {
                scope.spawn(|| spin_until(&is_drained));
            }
            let begun = Instant::now();
            let ended = &ended;
            let clients = Vec::from_iter(clients.into_iter().map(|it| scope.spawn(move || it.run(begun, ended))));
            let neighbour = scope.spawn(move || act(begun + duration));

            // Only `group-start` decides the length of its window. The last request of another neighbour may outlast it.
            if self.args.neighbour == Neighbour::GroupStart {
                while !neighbour.is_finished() {
                    thread::sleep(RETRY_INTERVAL);
                }
            } else {
                sleep_until(begun + duration);
            }
            ended.get_or_init(Instant::now);
            let measured = meter.stop();

            // The CPUs stay busy for the requests that are still waiting, because those may be the longest.
            let timings = Vec::from_iter(clients.into_iter().map(join));
            is_drained.store(true, Ordering::Relaxed);

            let mut report = report::usage(self.target, 0, &measured?);
            bystander::report(timings.into_iter().collect::<Result<_>>()?, &mut report)?;
            report["work"] = json!(join(neighbour)?);
            Ok(report)
        })
    }

    /// The work is the time until the group is stable, in s.
    fn start_group(&self) -> Result<Value> {
        let topics = self.order_topics();
        let count = 10 * topics.len();
        let partitions = topics.len() * ORDER_PARTITIONS as usize;
        let subscriptions = vec![(NEIGHBOUR_GROUP.to_owned(), Subscription::Topics(topics)); count];

        let mut members = Members::new(self.target.addr, Duration::MAX);
        let report = self.window(|_| {
            let begun = Instant::now();
            members.join(subscriptions, Duration::from_millis(10))?;
            let stable = members.wait_until_stable(partitions, begun + STABLE_TIMEOUT);
            Ok(stable.ok().map(|()| begun.elapsed().as_secs_f64()))
        });
        members.leave()?;
        report
    }

    /// The work is the time until all members have left, in s.
    fn stop_group(&self) -> Result<Value> {
        let member = (NEIGHBOUR_GROUP.to_owned(), Subscription::Regex(topics::ALL_TENANTS.to_owned()));

        // Early heartbeats shorten the preparation.
        let mut members = Members::new(self.target.addr, Duration::from_secs(1));
        members.join(vec![member; self.scaled(300) as usize], Duration::from_millis(3))?;
        members.wait_until_stable((self.tenants() * TENANT_TOPICS) as usize, Instant::now() + WAIT_TIMEOUT)?;

        self.window(|_| {
            let begun = Instant::now();
            members.leave()?;
            Ok(Some(begun.elapsed().as_secs_f64()))
        })
    }

    /// The work is the number of created topics.
    fn create_topics(&self) -> Result<Value> {
        let group = |tenant| (format!("kbench-tenant-{tenant}"), Subscription::Regex(topics::tenant_regex(tenant)));
        let mut members = Members::new(self.target.addr, Duration::MAX);
        members.join((0..self.tenants()).map(group).collect(), Duration::from_millis(5))?;
        members.wait_until_stable((self.tenants() * TENANT_TOPICS) as usize, Instant::now() + WAIT_TIMEOUT)?;

        let mut admin = Admin::connect(self.target.addr)?;
        let prefix = own_name("new");
        let mut created = Vec::new();
        let report = self.window(|end| {
            let work = repeat(end, Duration::from_millis(100), self.scaled(100), |number| {
                let name = format!("{prefix}-{number}");
                admin.request_topic(&name, 1, 1, &[])?;
                created.push(name);
                Ok(1.0)
            });
            work.map(Some)
        });

        members.leave()?;
        for name in created {
            admin.delete_topic(&name)?;
        }
        report
    }

    /// The work is the number of listings, each of which asks all brokers.
    fn list_transactions(&self) -> Result<Value> {
        let mut admin = Admin::connect(self.target.addr)?;
        let brokers = admin.brokers()?;
        self.window(|end| {
            let work = repeat(end, Duration::from_millis(500), transactions::TASKS, |task| {
                let found = retry(RETRY_INTERVAL, || transactions::list(&mut admin, &brokers, task))?;
                ensure!(found == self.checkpoints() as usize, "task {task} has {found} transactional ids");
                Ok(1.0)
            });
            work.map(Some)
        })
    }

    /// The work is the MB of uncompressed batches.
    fn recompress(&self) -> Result<Value> {
        let mut admin = Admin::connect(self.target.addr)?;
        let versions = admin.versions(self.target.names)?;
        let configs = [("compression.type", "zstd"), ("compression.zstd.level", "15")];
        let topic = admin.create_topic(ARCHIVE_TOPIC, 1, 1, &configs)?;
        admin.wait_for_leader(versions.fetch, &topic)?;

        // This is librdkafka's default `batch.size`.
        let batch_bytes = 1_000_000;
        let (codec, payload) = (Codec::None, Payload::Json);
        let spec = BatchSpec { record_bytes: 1024, batch_bytes, records: None, codec, payload, keys: None };
        let batch = batch::build(&spec, 1)?.bytes;

        let report = self.window(|end| {
            let work = repeat(end, Duration::ZERO, u32::MAX, |_| {
                retry(RETRY_INTERVAL, || admin.produce(versions.produce, &topic, &batch))?;
                Ok(batch.len() as f64 / 1e6)
            });
            work.map(Some)
        });
        admin.delete_topic(ARCHIVE_TOPIC)?;
        report
    }

    /// The work is the number of clients that got a response.
    fn reconnect(&self) -> Result<Value> {
        let listener = self.args.storm_addr.zip(self.args.storm_authority.as_deref());
        let (addr, authority) = listener.context("tls-storm needs --storm-addr and --storm-authority")?;
        let storm = storm::Storm::new(addr, authority)?;
        self.window(|end| Ok(Some(storm.run(self.scaled(5000), end)? as f64)))
    }

    /// The work is the number of responses.
    fn list_topics(&self) -> Result<Value> {
        let brokers = Admin::connect(self.target.addr)?.brokers()?;
        let clients = brokers.iter().cycle().take(self.scaled(30) as usize).map(|broker| Admin::connect(*broker));
        let clients = clients.collect::<Result<Vec<_>>>()?;

        let poll = |mut admin: Admin, end| {
            repeat(end, Duration::from_secs(1), u32::MAX, |_| {
                let reply = admin.call(messages::metadata_of_all_topics())?;
                ensure!(!Metadata::read(admin.open(&reply)?)?.partitions.is_empty(), "the cluster has no topics");
                Ok(1.0)
            })
        };
        self.window(|end| {
            thread::scope(|scope| {
                let clients = Vec::from_iter(clients.into_iter().map(|admin| scope.spawn(move || poll(admin, end))));
                clients.into_iter().map(join).sum::<Result<f64>>().map(Some)
            })
        })
    }

    /// The work is the number of deleted ACLs.
    fn delete_acls(&self) -> Result<Value> {
        // One request for all would occupy Apache Kafka's controller for minutes after the window.
        const REQUESTS: u32 = 10;
        let filters = self.scaled(300);
        let mut admin = Admin::connect(self.target.addr)?;
        acls::create(&mut admin, 0..REQUESTS * filters)?;

        self.window(|end| {
            let work = repeat(end, Duration::from_millis(500), REQUESTS, |number| {
                Ok(acls::delete(&mut admin, number * filters..(number + 1) * filters)? as f64)
            });
            work.map(Some)
        })
    }
}

/// Starts a step at each interval, or after the previous one, at most `limit` times. Sums the work of those that finish before `end`.
fn repeat(end: Instant, interval: Duration, limit: u32, mut step: impl FnMut(u32) -> Result<f64>) -> Result<f64> {
    let begun = Instant::now();
    let mut sum = 0.0;
    for number in (0..limit).take_while(|number| begun + interval * *number < end) {
        sleep_until(begun + interval * number);
        let work = step(number)?;
        if Instant::now() >= end {
            break;
        }
        sum += work;
    }
    Ok(sum)
}

fn spin_until(is_done: &AtomicBool) {
    // A spin hint would let the hypervisor take the CPU away.
    while !is_done.load(Ordering::Relaxed) {
        std::hint::black_box(());
    }
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The partition of a coordinator's topic that holds an ASCII key. Kafka derives it from Java's `String.hashCode`.
fn coordinator_partition(key: &str, partitions: u32) -> usize {
    let hash = key.bytes().fold(0i32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    (hash.checked_abs().unwrap_or(0) as u32 % partitions) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bystander_shares_a_coordinator_partition_with_the_neighbour() {
        // The hash code of "hello" is 99,162,322.
        assert_eq!(coordinator_partition("hello", 50), 22);
        assert_eq!(coordinator_partition(BYSTANDER_GROUP, 50), coordinator_partition(NEIGHBOUR_GROUP, 50));
    }

    #[test]
    fn only_work_within_the_window_counts() {
        let far = Instant::now() + Duration::from_secs(3600);
        assert_eq!(repeat(far, Duration::ZERO, 3, |_| Ok(2.0)).unwrap(), 6.0);

        let near = Instant::now() + Duration::from_millis(10);
        let late = |_| {
            sleep_until(near);
            Ok(2.0)
        };
        assert_eq!(repeat(near, Duration::ZERO, 3, late).unwrap(), 0.0);
    }
}
