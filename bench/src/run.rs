//! Runs: connect, warm up, measure the steady window, drain, verify, report.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::admin::{Admin, Versions};
use crate::batch;
use crate::caller::{Caller, Silent};
use crate::cli::{Call, FetchArgs, GroupArgs, Load, OtherClients, Target, TopicArgs, Window};
use crate::conn::Conn;
use crate::consumer::{Consumer, ConsumerSpec};
use crate::member::{COMMITTED_TOPIC, Member, MemberConfig};
use crate::messages::{self, Coordinated, TOPIC_ID_VERSION, Topic};
use crate::producer::{Pace, Producer, ProducerSpec};
use crate::reactor::{Reactor, Role};
use crate::report::{self, Measured, Meter};
use crate::transactor::{self, TransactorSpec};
use crate::world::{Ledger, ReaderKind, World};

/// How long the last replies may take, in ns.
const DRAIN_LIMIT: u64 = 30_000_000_000;
const SECOND: f64 = 1e9;
/// Distinct batches that a producer's frames are made of.
const DISTINCT_BATCHES: u64 = 16;

/// `kbench produce` and `kbench mix`; a plain produce has no company.
pub(crate) fn produce(
    target: &Target,
    window: &Window,
    topic_args: &TopicArgs,
    load: &Load,
    others: Option<(&OtherClients, &FetchArgs)>,
) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let versions = admin.versions(target.names)?;
    let name = topic_args.topic.clone().unwrap_or_else(|| own_name("load"));
    let topic = admin.create_topic(&name, topic_args.partitions, target.replicas, &borrowed(&topic_args.config))?;
    admin.wait_for_leader(versions.fetch, &topic)?;

    let spec = load.batch_spec();
    let records = batch::build(&spec, 1)?.records;
    let one_writer = load.connections <= topic_args.active();
    let keep_times = one_writer && others.is_some_and(|(others, _)| others.fanout > 0);
    let ledgers = (0..topic.partitions).map(|_| Ledger::new(records, one_writer, keep_times)).collect();
    let mut run = Run::new(target, window, ledgers)?;
    add_producers(&mut run, &mut admin, versions, (&topic, topic_args.active()), load)?;
    let mut idle_topic = None;
    if let Some((others, fetch)) = others {
        add_other_clients(&mut run, &mut admin, versions, &topic, others, fetch)?;
        if others.idle > 0 {
            idle_topic = Some(own_name("idle"));
            let idle = admin.create_topic(
                idle_topic.as_deref().unwrap_or_default(),
                others.idle_partitions,
                target.replicas,
                &[],
            )?;
            admin.wait_for_leader(versions.fetch, &idle)?;
            add_idle(&mut run, versions, &idle, others, fetch)?;
        }
    }
    let measured = run.measure()?;
    verify_offsets(&mut admin, versions, &topic, load, &run.world)?;
    if !topic_args.keep {
        admin.delete_topic(&name)?;
    }
    if let Some(name) = idle_topic {
        admin.delete_topic(&name)?;
    }
    Ok(report::produce(target, load, records, &run.world.stats, &measured))
}

/// `kbench fetch`.
pub(crate) fn fetch(target: &Target, window: &Window, args: &FetchArgs, name: &str, consumers: u32) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let versions = admin.versions(target.names)?;
    let topic = admin.find_topic(name, None)?;
    let mut run = Run::new(target, window, Vec::new())?;
    for at in 0..consumers {
        let partitions = share(at, consumers, topic.partitions);
        run.add_consumer(ReaderKind::Replay, versions, &topic, partitions, args, 0)?;
    }
    let measured = run.measure()?;
    Ok(report::fetch(target, ReaderKind::Replay, &run.world.stats, &measured))
}

/// `kbench share`.
pub(crate) fn share_group(target: &Target, window: &Window, name: &str, consumers: u32) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let (versions, topic) = (admin.versions(target.names)?, admin.find_topic(name, None)?);
    let members = crate::share::join(&mut admin, &own_name("share"), &topic, consumers)?;
    let mut run = Run::new(target, window, Vec::new())?;
    run.world.cold_left = admin.end_offsets(versions.fetch, &topic, &[])?.iter().sum::<i64>().try_into()?;
    for member in &members {
        for (leader, partitions) in topic.by_leader(member.partitions.iter().copied()) {
            run.add(leader, member.session(&topic, partitions))?;
        }
    }
    let measured = run.measure()?;
    members.into_iter().try_for_each(|member| member.leave(&mut admin, &topic))?;
    Ok(report::fetch(target, ReaderKind::Cold, &run.world.stats, &measured))
}

/// `kbench call`.
pub(crate) fn call(
    target: &Target,
    window: &Window,
    api: Call,
    (name, partitions): (&str, u32),
    connections: u32,
    depth: usize,
) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let topic = if api == Call::ApiVersions {
        None
    } else {
        Some(admin.create_topic(name, partitions, target.replicas, &[])?)
    };
    let mut run = Run::new(target, window, Vec::new())?;
    for at in 0..connections {
        let mut broker = target.addr;
        let caller = match api {
            Call::Metadata => Caller::new(messages::metadata(&[name]), depth),
            Call::ApiVersions => Caller::new(messages::api_versions(), depth),
            Call::OffsetCommit => {
                let (topic, group) = (topic.as_ref().context("offsets are those of a topic")?, format!("kbench-{at}"));
                broker = admin.find_coordinator(Coordinated::Group(&group))?;
                Caller::new(admin.commit(broker, &group, topic)?, depth).checked(messages::read_offset_commit)
            }
            Call::Connection => Caller::reconnecting(vec![messages::api_versions(), messages::metadata(&[name])]),
        };
        run.add(broker, caller)?;
    }
    let measured = run.measure()?;
    Ok(report::call(target, &run.world.stats, &measured))
}

/// `kbench transact`: each producer has a transactional id, and partitions of its own.
pub(crate) fn transact(target: &Target, window: &Window, load: &Load, config: &[(String, String)]) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let versions = admin.versions(target.names)?;
    ensure!(versions.produce >= TOPIC_ID_VERSION, "the server has no transactions of version 2");
    let name = own_name("transact");
    let spread = u32::try_from(load.spread.max(1))?;
    let topic = admin.create_topic(&name, load.connections * spread, target.replicas, &borrowed(config))?;
    admin.wait_for_leader(versions.fetch, &topic)?;

    let mut batch = batch::build(&load.batch_spec(), 1)?;
    batch::make_transactional(&mut batch.bytes);
    let mut run = Run::new(target, window, Vec::new())?;
    for at in 0..load.connections {
        let id = format!("{name}-{at}");
        let coordinator = admin.find_coordinator(Coordinated::Transactions(&id))?;
        let frames = topic.by_leader(at * spread..(at + 1) * spread).into_iter().map(|(leader, partitions)| {
            let per_partition: Vec<_> = partitions.iter().map(|&partition| (partition, &batch.bytes[..])).collect();
            (leader, messages::produce(versions.produce, &topic, -1, Some(&id), &per_partition))
        });
        let spec = TransactorSpec {
            version: versions.produce,
            identity: admin.producer_id(coordinator, Some(&id))?,
            frames: frames.collect(),
            id,
            coordinator,
            records_per_batch: batch.records,
            pace: pace(load, at, f64::from(batch.records * spread)),
        };
        for (broker, role) in transactor::connections(spec, run.reactor.next_index()) {
            run.add(broker, role)?;
        }
    }
    let measured = run.measure()?;
    admin.delete_topic(&name)?;
    Ok(report::transact(target, batch.records, &run.world.stats, &measured))
}

/// `kbench groups`.
pub(crate) fn groups(target: &Target, window: &Window, args: &GroupArgs) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let ms = |ms: u64| ms * 1_000_000;
    let config = MemberConfig {
        heartbeat: ms(args.heartbeat_ms),
        rebalance: args.rebalance_ms.map(ms),
        session_ms: args.session_ms,
    };
    let mut run = Run::new(target, window, Vec::new())?;
    if args.commit {
        admin.create_topic(COMMITTED_TOPIC, args.members, target.replicas, &[])?;
    }
    let own = own_name("group");
    for group in 0..args.groups {
        let name = format!("{own}-{group}");
        let coordinator = admin.find_coordinator(Coordinated::Group(&name))?;
        for member in 0..args.members {
            // Heartbeats are spread evenly over the time between two of them.
            let (at, all) = (u64::from(group * args.members + member), u64::from(args.groups * args.members));
            let mut role = Member::new(name.clone(), config, config.heartbeat * at / all);
            role.partition = args.commit.then_some(member);
            run.add(coordinator, role)?;
        }
    }
    let measured = run.measure()?;
    Ok(report::groups(target, &run.world.stats, &measured))
}

/// `kbench watch`.
pub(crate) fn watch(target: &Target, seconds: f64, clients: Vec<u32>) -> Result<Value> {
    let meter = Meter::with_clients(&target.pid, clients)?;
    std::thread::sleep(Duration::try_from_secs_f64(seconds)?);
    Ok(report::usage(target, 0, &meter.stop()?))
}

/// A run under construction, then under way.
struct Run<'a> {
    target: &'a Target,
    window: &'a Window,
    reactor: Reactor,
    world: World,
}

impl<'a> Run<'a> {
    fn new(target: &'a Target, window: &'a Window, ledgers: Vec<Ledger>) -> Result<Self> {
        Ok(Self { target, window, reactor: Reactor::new()?, world: World::new(ledgers) })
    }

    fn add(&mut self, broker: SocketAddr, role: impl Role + 'static) -> Result<()> {
        self.reactor.add(Conn::connect(broker)?, Box::new(role))
    }

    /// Adds a consumer, with a connection to each leader of its partitions.
    fn add_consumer(
        &mut self,
        kind: ReaderKind,
        versions: Versions,
        topic: &Topic,
        partitions: Vec<u32>,
        args: &FetchArgs,
        start_at: u64,
    ) -> Result<()> {
        for (leader, partitions) in topic.by_leader(partitions) {
            let spec = ConsumerSpec {
                kind,
                version: versions.fetch,
                topic: topic.clone(),
                partitions,
                limits: args.limits(),
                check_crc: args.check_crc,
                sessions: !args.no_session,
                start_at,
            };
            self.add(leader, Consumer::new(spec))?;
            self.world.cold_left += usize::from(kind == ReaderKind::Cold);
        }
        Ok(())
    }

    /// Restarts the clock, warms up, measures the steady window, and waits for the last replies.
    fn measure(&mut self) -> Result<Measured> {
        self.world.restart_clock();
        let warm = (self.window.warmup * SECOND) as u64;
        self.reactor.run_until(&mut self.world, warm, |_| false)?;

        let meter = Meter::start(&self.target.pid)?;
        self.world.recording = true;
        let end = self.world.now() + (self.window.duration * SECOND) as u64;
        let cap = self.window.max_mib.map_or(u64::MAX, |mib| mib << 20);
        let reads_cold = self.world.cold_left > 0;
        self.reactor.run_until(&mut self.world, end, |world| {
            world.stats.produced_bytes >= cap
                || self.window.max_requests.is_some_and(|max| world.stats.requests() >= max)
                || reads_cold && world.cold_left == 0
        })?;
        self.world.recording = false;
        let measured = meter.stop()?;
        self.reactor.drain(&mut self.world, DRAIN_LIMIT)?;
        Ok(measured)
    }
}

fn borrowed(config: &[(String, String)]) -> Vec<(&str, &str)> {
    config.iter().map(|(key, value)| (&key[..], &value[..])).collect()
}

/// A topic name that no other run has.
pub(crate) fn own_name(what: &str) -> String {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    format!("kbench-{what}-{}-{}", std::process::id(), since.as_millis())
}

/// The partitions of member `at` out of `members`: its share, or one of them if there are too few.
fn share(at: u32, members: u32, partitions: u32) -> Vec<u32> {
    if members <= partitions { (at..partitions).step_by(members as usize).collect() } else { vec![at % partitions] }
}

/// The schedule of producer `at` in an open loop, if it sends `records` records each time.
fn pace(load: &Load, at: u32, records: f64) -> Option<Pace> {
    let interval = (records * f64::from(load.connections) / load.rate? * SECOND) as u64;
    // Producers take turns rather than all send at once.
    Some(Pace { next: interval * u64::from(at) / u64::from(load.connections), interval: interval.max(1) })
}

/// Adds the producers for the first `active` partitions of a topic.
fn add_producers(
    run: &mut Run<'_>,
    admin: &mut Admin,
    versions: Versions,
    (topic, active): (&Topic, u32),
    load: &Load,
) -> Result<()> {
    let distinct = DISTINCT_BATCHES.min(u64::from(active));
    let batches: Vec<_> = (0..distinct).map(|seed| batch::build(&load.batch_spec(), seed)).collect::<Result<_>>()?;
    let records = batches[0].records;
    for at in 0..load.connections {
        let partitions = share(at, load.connections, active);
        let identity = load.idempotent.then(|| admin.producer_id(run.target.addr, None)).transpose()?;
        // Each of the producer's partitions gets one batch while a connection sends each of its frames once.
        let records_per_cycle = f64::from(records) * partitions.len() as f64;
        for (leader, partitions) in topic.by_leader(partitions) {
            let frame = |chunk: &[u32]| {
                let batch = |&partition| (partition, &batches[partition as usize % batches.len()].bytes[..]);
                messages::produce(
                    versions.produce,
                    topic,
                    load.acks,
                    None,
                    &chunk.iter().map(batch).collect::<Vec<_>>(),
                )
            };
            let frames: Vec<_> = partitions.chunks(load.spread.max(1)).map(frame).collect();
            let spec = ProducerSpec {
                version: versions.produce,
                acked: load.acks != 0,
                depth: load.depth,
                pace: pace(load, at, records_per_cycle / frames.len() as f64),
                frames,
                records_per_batch: records,
                identity,
            };
            run.add(leader, Producer::new(spec))?;
        }
    }
    Ok(())
}

fn add_other_clients(
    run: &mut Run<'_>,
    admin: &mut Admin,
    versions: Versions,
    topic: &Topic,
    others: &OtherClients,
    fetch: &FetchArgs,
) -> Result<()> {
    for _ in 0..others.fanout {
        let all = (0..topic.partitions).collect();
        run.add_consumer(ReaderKind::Tail, versions, topic, all, fetch, 0)?;
    }
    if let Some(name) = &others.cold_topic {
        let cold = admin.find_topic(name, None)?;
        let from_window = (run.window.warmup * SECOND) as u64;
        for at in 0..others.cold_readers {
            let partitions = share(at, others.cold_readers, cold.partitions);
            run.add_consumer(ReaderKind::Cold, versions, &cold, partitions, fetch, from_window)?;
        }
    }
    for _ in 0..others.silent {
        run.add(run.target.addr, Silent)?;
    }
    Ok(())
}

/// Adds idle consumers whose polls are spread evenly over the longest wait.
fn add_idle(
    run: &mut Run<'_>,
    versions: Versions,
    topic: &Topic,
    others: &OtherClients,
    fetch: &FetchArgs,
) -> Result<()> {
    let wait_ns = fetch.max_wait_ms as u64 * 1_000_000;
    for at in 0..others.idle {
        let start_at = wait_ns * u64::from(at) / u64::from(others.idle);
        let all = (0..topic.partitions).collect();
        run.add_consumer(ReaderKind::Idle, versions, topic, all, fetch, start_at)?;
    }
    Ok(())
}

/// Checks that every record sent has its offset, and that the log ends there.
fn verify_offsets(admin: &mut Admin, versions: Versions, topic: &Topic, load: &Load, world: &World) -> Result<()> {
    for (partition, ledger) in world.ledgers.iter().enumerate() {
        if load.acks != 0 {
            ledger.close().with_context(|| format!("partition {partition}"))?;
        }
    }
    let expected: Vec<i64> = world.ledgers.iter().map(Ledger::expected_end).collect();
    // Retention may have taken the first records.
    let within = if load.acks == 0 { &[] } else { &expected[..] };
    let mut ends = admin.end_offsets(versions.fetch, topic, within)?;
    // With acks=0 the last requests may still be on their way.
    for _ in 0..100 {
        if ends == expected {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
        ends = admin.end_offsets(versions.fetch, topic, within)?;
    }
    ensure!(ends == expected, "the partitions end at offsets {ends:?}, not at {expected:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::floor::tests::Floor;

    /// The window ends by a count, so that a stall of the machine cannot leave it empty.
    fn run_counted(floor: &Floor, line: &str) -> Value {
        floor.run(&format!("{line} --warmup 0.1 --duration 600 --max-requests 100"))
    }

    #[test]
    fn batches_of_every_kind_get_consecutive_offsets() {
        for line in [
            "produce --idempotent --spread 3 --codec lz4 --payload json",
            "produce --acks 0 --names",
            "produce --connections 16 --partitions 5 --depth 8 --records 1 --record-bytes 100",
            "produce --partitions 300 --spread 100 --records 1 --rate 20000",
            "produce --record-bytes 600000 --codec zstd",
            "produce --codec gzip --partitions 50 --active 2 --config compression.type=zstd",
        ] {
            assert!(run_counted(&Floor::start(1), line)["records"].as_u64().unwrap() > 0, "{line}");
        }
    }

    #[test]
    fn a_log_is_read_back_whole() {
        let floor = Floor::start(1);
        run_counted(&floor, "produce --topic t --keep");
        let report = run_counted(&floor, "fetch --topic t --check-crc --consumers 3 --max-bytes 100000");
        assert!(report["records"].as_u64().unwrap() > 0);

        let floor = Floor::start(1);
        run_counted(&floor, "produce --topic t --keep --names");
        // This window ends when the readers reach the end of the topic.
        let readers = "--cold-topic t --cold-readers 2 --check-crc --max-bytes 100000";
        let report = floor.run(&format!("mix {readers} --rate 5000 --warmup 0.1 --duration 600"));
        assert!(report["cold"]["records"].as_u64().unwrap() > 0);
    }

    #[test]
    fn tail_consumers_get_each_record_once_each() {
        // With one request in flight and a window in bytes, a stall cannot leave the consumers behind.
        let load = "mix --connections 1 --depth 1 --rate 5000 --records 5 --warmup 0 --duration 60 --max-mib 2";
        let report = Floor::start(1).run(&format!("{load} --fanout 3 --idle 4 --silent 2 --check-crc"));
        let (sent, got) = (report["records"].as_f64().unwrap(), report["tail"]["records"].as_f64().unwrap());
        assert!((got / sent - 3.0).abs() < 0.3, "{got} of {sent}");
        assert!(report["end_to_end_us"]["p50"].as_f64().unwrap() > 0.0);
    }

    #[test]
    fn small_requests_get_responses() {
        for line in [
            "call --api metadata --connections 3 --depth 4",
            "call --api api-versions",
            "call --api connection --connections 2",
        ] {
            assert!(run_counted(&Floor::start(1), line)["requests"].as_u64().unwrap() > 0);
        }
    }

    #[test]
    fn every_partition_has_a_member_and_every_member_a_partition() {
        let mut all: Vec<u32> = (0..5).flat_map(|at| share(at, 5, 12)).collect();
        all.sort_unstable();
        assert_eq!(all, (0..12).collect::<Vec<_>>());
        assert_eq!(share(13, 16, 12), [1]);
    }
}
