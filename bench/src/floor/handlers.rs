//! The baseline server's handlers. They read requests just far enough to keep a true log.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

use super::cluster::{self, Cluster};
use super::conn::{Conn, Verification, WaitingFetch};
use super::log::{Log, PartitionId, Pending, SENDFILE_BYTES};
use super::transactions::{self, Transactions};
use super::{admin, replication};
use crate::batch;
use crate::messages::{TOPIC_ID_VERSION, api};
use crate::wire::{Put, Reader};

/// A request's header, and the reader of its body.
pub(super) struct Request<'a> {
    key: i16,
    version: i16,
    correlation: i32,
    pub body: Reader<'a>,
}

impl<'a> Request<'a> {
    fn open(frame: &'a [u8]) -> Result<Self> {
        let mut body = Reader::new(frame);
        let (key, version, correlation) = (body.i16()?, body.i16()?, body.i32()?);
        body.str16()?; // client id
        if key != api::API_VERSIONS || version >= 3 {
            body.skip_tags()?;
        }
        Ok(Self { key, version, correlation, body })
    }

    fn topic(&mut self, log: &Log) -> Result<usize> {
        if self.version >= TOPIC_ID_VERSION {
            log.identified(&self.body.uuid()?)
        } else {
            log.named(self.body.compact_str()?)
        }
        .context("unknown topic")
    }
}

/// Batches taken in during one wake-up, by partition.
#[derive(Default)]
pub(super) struct Intake {
    /// Partitions with batches to write.
    pub dirty: Vec<(PartitionId, Vec<Pending>)>,
    next_producer_id: i64,
}

impl Intake {
    fn add(&mut self, id: PartitionId, pending: Pending) {
        // Few partitions are written in a wake-up, and mostly one after another.
        match self.dirty.iter_mut().rev().take(16).find(|(dirty, _)| *dirty == id) {
            Some((_, batches)) => batches.push(pending),
            None => self.dirty.push((id, vec![pending])),
        }
    }

    fn init_producer_id(&mut self, out: &mut Vec<u8>) {
        out.no_tags();
        out.i32(0); // throttle, ms
        out.i16(0);
        out.i64(self.next_producer_id);
        out.i16(0);
        out.no_tags();
        self.next_producer_id += 1;
    }
}

/// Starts a reply; returns where, for [`seal`].
fn begin(out: &mut Vec<u8>, correlation: i32) -> usize {
    let at = out.len();
    out.i32(0);
    out.i32(correlation);
    at
}

/// Sets the length prefix of the reply begun at `at`, of which `elsewhere` bytes are in files.
pub(super) fn seal(out: &mut [u8], at: usize, elsewhere: usize) {
    let len = (out.len() - at - 4 + elsewhere) as i32;
    out[at..at + 4].copy_from_slice(&len.to_be_bytes());
}

/// The state from which responses are built.
pub(super) struct Broker {
    /// The log.
    pub log: Log,
    /// What this wake-up has taken in.
    pub intake: Intake,
    pub cluster: Cluster,
    pub transactions: Transactions,
    /// Connections whose delayed responses may be ready.
    pub released: Vec<usize>,
    /// The server's clock at this wake-up, in ns.
    pub now: u64,
}

impl Broker {
    /// Handles one request, which stands at `at` in the buffer of connection `number`.
    pub(super) fn handle(&mut self, conn: &mut Conn, number: usize, at: Range<usize>) -> Result<()> {
        ensure!(conn.fetch.is_none(), "the floor accepts no request behind a delayed fetch");
        // Taken out while it's read, so that the reply can go onto the same connection.
        let buffer = std::mem::take(&mut conn.buffer);
        let from = conn.out.len();
        let result = self.respond(&buffer[..at.end], at.start, conn, number);
        conn.buffer = buffer;
        if conn.out.len() > from {
            conn.queue_bytes(from);
        }
        result
    }

    /// Responds to the request that fills `buffer` from `start` on.
    fn respond(&mut self, buffer: &[u8], start: usize, conn: &mut Conn, number: usize) -> Result<()> {
        let mut request = Request::open(&buffer[start..])?;
        match request.key {
            api::PRODUCE => return self.produce(request, start..buffer.len(), conn, number),
            replication::FETCH => return self.on_replica_fetch(request.body, conn, number),
            replication::RECORDS => return self.on_records(request.body, &mut conn.out),
            cluster::MESSAGE => return self.cluster.receive(request.body, number),
            api::CREATE_TOPICS | api::DELETE_TOPICS | api::ALTER_PARTITION_REASSIGNMENTS => {
                self.cluster.forward(&buffer[start - 4..], request.correlation)?;
            }
            api::FETCH => {
                request.body.i32()?; // replica
                let wait_ns = request.body.i32()?.max(0) as u64 * 1_000_000;
                let deadline = self.now + wait_ns;
                conn.fetch = Some(WaitingFetch { request: buffer[start..].to_vec(), deadline });
                return Ok(());
            }
            _ => {}
        }
        let out = &mut conn.out;
        let at = begin(out, request.correlation);
        match request.key {
            api::API_VERSIONS => admin::api_versions(out, request.version),
            api::METADATA => admin::metadata(request, out, &self.log, &self.cluster)?,
            api::CREATE_TOPICS => admin::create_topics(request, out, &mut self.log)?,
            api::DELETE_TOPICS => admin::delete_topics(request, out, &mut self.log)?,
            api::ALTER_PARTITION_REASSIGNMENTS => admin::reassign(request, out, &mut self.log, &mut self.cluster)?,
            api::DESCRIBE_LOG_DIRS => admin::describe_log_dirs(request, out, &self.log)?,
            api::FIND_COORDINATOR => admin::find_coordinator(request, out, &self.cluster)?,
            api::END_TXN => conn.delayed.push_back((at, self.end_transaction(request.body, out)?)),
            api::INIT_PRODUCER_ID => self.intake.init_producer_id(out),
            key => bail!("the floor does not support API {key}"),
        }
        seal(out, at, 0);
        Ok(())
    }

    /// Completes the waiting fetch of a connection if there is data for it or its time is up; else
    /// makes the connection a consumer of its partitions.
    pub(super) fn fetch(&mut self, conn: &mut Conn, number: usize) -> Result<()> {
        let Some(waiting) = conn.fetch.take() else { return Ok(()) };
        let log = &mut self.log;
        let plan = plan_fetch(&mut Request::open(&waiting.request)?, log)?;
        if self.now >= waiting.deadline || plan.iter().any(|part| part.len > 0) {
            return reply_to_fetch(&Request::open(&waiting.request)?, &plan, conn, log);
        }
        for part in plan {
            if !conn.follows.contains(&part.id)
                && let Some(partition) = log.partition(part.id)
            {
                conn.follows.push(part.id);
                partition.consumers.push(number);
            }
        }
        conn.fetch = Some(waiting);
        Ok(())
    }

    /// Assigns offsets, queues the batches for writing, and responds. The request is at `frame` in the buffer.
    fn produce(&mut self, mut request: Request<'_>, frame: Range<usize>, conn: &mut Conn, number: usize) -> Result<()> {
        let transaction = Some(request.body.compact_bytes()?).filter(|id| !id.is_empty()).map(transactions::key);
        if let Some(key) = transaction
            && std::mem::replace(&mut conn.verification, Verification::Needed) == Verification::Needed
        {
            conn.await_verification(frame.start);
            self.verify(key, number);
            return Ok(());
        }
        let Self { log, intake, transactions, .. } = self;
        let out = &mut conn.out;
        let acks = request.body.i16()?;
        request.body.i32()?; // timeout
        let at = begin(out, request.correlation);
        out.no_tags();
        let topics = request.body.compact_len()?.unwrap_or(0);
        out.compact_len(topics);
        for _ in 0..topics {
            let topic = request.topic(log)?;
            put_topic(out, request.version, topic, log)?;
            let partitions = request.body.compact_len()?.unwrap_or(0);
            out.compact_len(partitions);
            for _ in 0..partitions {
                let partition = request.body.i32()?;
                let len = request.body.compact_len()?.unwrap_or(0);
                let start = frame.end - request.body.remaining();
                let head = batch::header(request.body.take(len)?).context("a batch without a header")?;
                request.body.skip_tags()?;
                let id = (topic, partition as usize);
                let target = log.partition(id).context("unknown partition")?;
                let base_offset = target.take_offsets(i64::from(head.last_offset_delta) + 1, len);
                if acks == -1 && !target.followers.is_empty() {
                    conn.delayed.push_back((at, (id, target.accepted)));
                }
                if let Some(key) = transaction {
                    transactions.add_partition(key, id);
                }
                intake.add(id, Pending { conn: number, range: start..start + len, base_offset });
                out.i32(partition);
                out.i16(0);
                out.i64(base_offset);
                out.i64(-1); // append time
                out.i64(0); // log start
                out.compact_len(0); // record errors
                out.compact_null(); // message
                out.no_tags();
            }
            request.body.skip_tags()?;
            out.no_tags();
        }
        out.i32(0); // throttle, ms
        out.no_tags();
        if acks == 0 {
            out.truncate(at);
        } else {
            seal(out, at, 0);
        }
        Ok(())
    }
}

/// Puts the reply to a fetch onto the connection.
fn reply_to_fetch(request: &Request<'_>, plan: &[Part], conn: &mut Conn, log: &mut Log) -> Result<()> {
    let mut from = conn.out.len();
    let at = begin(&mut conn.out, request.correlation);
    conn.out.no_tags();
    conn.out.i32(0); // throttle, ms
    conn.out.i16(0);
    conn.out.i32(0); // no session
    let topics = plan.chunk_by(|a, b| a.id.0 == b.id.0);
    conn.out.compact_len(topics.clone().count());
    let mut in_files = 0;
    for parts in topics {
        put_topic(&mut conn.out, request.version, parts[0].id.0, log)?;
        conn.out.compact_len(parts.len());
        for part in parts {
            let partition = log.partition(part.id).context("unknown partition")?;
            let out = &mut conn.out;
            out.i32(part.id.1 as i32);
            out.i16(0);
            out.i64(partition.next_offset());
            out.i64(partition.next_offset()); // last stable offset
            out.i64(0); // log start
            out.compact_null(); // aborted transactions
            out.i32(-1); // preferred replica
            out.compact_len(part.len);
            if part.len < SENDFILE_BYTES {
                partition.read(part.position, part.len, out)?;
            } else {
                conn.queue_bytes(from);
                from = conn.out.len();
                conn.queue_file(partition.file.clone(), part.position, part.len);
                in_files += part.len;
            }
            conn.out.no_tags();
        }
        conn.out.no_tags();
    }
    conn.out.no_tags();
    seal(&mut conn.out, at, in_files);
    conn.queue_bytes(from);
    Ok(())
}

fn put_topic(out: &mut Vec<u8>, version: i16, topic: usize, log: &Log) -> Result<()> {
    if version >= TOPIC_ID_VERSION {
        out.raw(&Log::id(topic));
    } else {
        out.compact_str(log.describe(topic).context("unknown topic")?.0);
    }
    Ok(())
}

/// One partition of a reply under construction.
struct Part {
    id: PartitionId,
    position: u64,
    len: usize,
}

fn plan_fetch(request: &mut Request<'_>, log: &mut Log) -> Result<Vec<Part>> {
    let mut plan = Vec::new();
    let mut bytes_left = None;
    for_each_position(request, log, |log, id, offset, (max, partition_max)| {
        let bytes_left = bytes_left.get_or_insert(max);
        let partition = log.partition(id).context("unknown partition")?;
        let (position, len) =
            if *bytes_left > 0 { partition.slice(offset, partition_max.min(*bytes_left)) } else { (0, 0) };
        *bytes_left = bytes_left.saturating_sub(len);
        plan.push(Part { id, position, len: len as usize });
        Ok(())
    })?;
    Ok(plan)
}

/// Reads a Fetch body: calls `each` with partition, offset, and the limits of reply and partition.
fn for_each_position(
    request: &mut Request<'_>,
    log: &mut Log,
    mut each: impl FnMut(&mut Log, PartitionId, i64, (u64, u64)) -> Result<()>,
) -> Result<()> {
    request.body.take(12)?; // replica, longest wait, least bytes
    let max = request.body.i32()?.max(0) as u64;
    request.body.take(9)?; // isolation, session
    for _ in 0..request.body.compact_len()?.unwrap_or(0) {
        let topic = request.topic(log)?;
        for _ in 0..request.body.compact_len()?.unwrap_or(0) {
            let partition = request.body.i32()? as usize;
            request.body.i32()?; // leader epoch
            let offset = request.body.i64()?;
            request.body.take(12)?; // last fetched epoch, log start
            let partition_max = request.body.i32()?.max(0) as u64;
            request.body.skip_tags()?;
            each(log, (topic, partition), offset, (max, partition_max))?;
        }
        request.body.skip_tags()?;
    }
    Ok(())
}
