//! Writes the records that were rejected or have reached the delivery limit to the group's dead-letter queue
//! (KIP-1191). As in Kafka, they are archived even if that fails, so that a broken queue does not stop the group.
//! They do wait for a queue that is a mirror or frozen, as producers do.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_config::mirror::{State, TopicMirror};
use milena_config::{Overrides, TopicConfig, group_key};
use milena_coordinator::share::{DeadLetter, ShareError, SharePartition};
use milena_io::FileExt;
use milena_memory::{Lease, Use};
use milena_metadata::ConfigResource;
use milena_peers::topic_client::PartitionRef;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milena_records::validate::walk_contents;
use milena_records::{AnyBatch, BATCH_OVERHEAD, Batch, BatchBuilder};
use milena_remote::read::{ReadError, Reader};
use milena_replica::checks::Check;
use milena_replica::partition::{FetchedSlice, Isolation, decompressor};
use milena_runtime::Env;
use milena_types::Offset;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::{HostedShare, ShareContext};

/// The topic config that allows a topic to be a dead-letter queue.
const ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";
/// Limit on the records of one batch.
const MAX_LETTERS: usize = 1_000;
/// Upper bound on a record's size without its key, value, topic name and group id.
const RECORD_OVERHEAD: usize = 256;
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the letters of a batch wait for tiered storage, before they are written without their records.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Limits the batches that are built and sent at a time. They take turns instead of waiting for memory, because that may be
/// held by the very records that wait for them.
pub(crate) struct LetterWriters {
    turns: Semaphore,
    /// A group gets half of the turns, so that one queue that hangs does not hold up all others.
    turns_per_group: usize,
    /// The groups that have letters to write.
    groups: Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>,
    /// Limit on the size of a batch with several records.
    max_batch_bytes: usize,
}

impl LetterWriters {
    pub(crate) fn new(env: &Env) -> Self {
        // They get a quarter of the share. A batch exists twice while it is built or sent.
        let bytes = env.memory(Use::ShareJobs).limit() / 4;
        let writers = (bytes.isqrt() / 512).max(2);
        let max_batch_bytes = bytes / writers / 2;
        Self { turns: Semaphore::new(writers), turns_per_group: writers / 2, groups: Mutex::default(), max_batch_bytes }
    }

    /// Runs `write` in a turn of the group. Also returns how long it has waited for that.
    async fn in_turn<T>(&self, group: &Arc<str>, write: impl Future<Output = T>) -> (T, Duration) {
        let queued_at = Instant::now();
        let of_group = self.turns_of(group);
        let _turns = (of_group.acquire().await, self.turns.acquire().await);

        let waited = queued_at.elapsed();
        (write.await, waited)
    }

    fn turns_of(&self, group: &Arc<str>) -> Arc<Semaphore> {
        let mut groups = self.groups.lock();
        groups.get(group).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(self.turns_per_group));
            groups.retain(|_, turns| turns.strong_count() > 0);
            groups.insert(Arc::clone(group), Arc::downgrade(&turns));
            turns
        })
    }
}

/// Writes and archives a share partition's dead letters, for ever.
pub(super) async fn serve(share: &Arc<HostedShare>) {
    loop {
        let letters: Vec<_> =
            share.lock().engine.iter().flatten().flat_map(SharePartition::dead_letters).take(MAX_LETTERS).collect();
        if letters.is_empty() {
            share.dead_letters_due.notified().await;
            continue;
        }
        let mut deadline = Instant::now() + RETRY_TIMEOUT;
        let done = loop {
            let writers = &share.context.letter_writers;
            let (result, waited) = writers.in_turn(&share.key.group, Box::pin(write(share, &letters))).await;
            deadline += waited;

            match result {
                Ok(count) => break count,
                Err(_) if has_read_only_queue(share) => {
                    tracing::warn!(group = ?share.key.group, partition = %share.partition, "dead letters wait until their queue is no longer a mirror or frozen");
                    while has_read_only_queue(share) {
                        sleep(RETRY_BACKOFF).await;
                    }
                    deadline = Instant::now() + RETRY_TIMEOUT;
                }
                Err(error) if error.code.is_retriable() && Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
                Err(error) => {
                    let group = &share.key.group;
                    let partition = &share.partition;
                    let count = letters.len();
                    let offset = letters[0].offset;
                    tracing::error!(?group, %partition, %offset, count, %error, "records are archived without reaching the dead-letter queue");
                    share.context.discarded.0.add(count as u64);
                    break count;
                }
            }
        };
        let mut state = share.lock();
        state.engine.iter_mut().flatten().for_each(|engine| engine.archive(&letters[..done]));
        share.flush(state);
    }
}

fn has_read_only_queue(share: &HostedShare) -> bool {
    let name = share.context.group_values(&share.key.group).get(group_key::ERRORS_DEADLETTERQUEUE_TOPIC_NAME);
    let mirror = share.context.metadata.image().configs().topic(&name).and_then(|configs| TopicMirror::of(configs));
    mirror.is_some_and(|mirror| mirror.state != State::Promoted)
}

fn misconfigured(message: String) -> ShareError {
    ShareError::new(ErrorCode::INVALID_CONFIG, message)
}

/// Writes one batch, and returns how many of the letters it had.
async fn write(share: &Arc<HostedShare>, letters: &[DeadLetter]) -> Result<usize, ShareError> {
    let context = &share.context;
    let group = context.group_values(&share.key.group);
    let broker = Arc::clone(&context.metadata.config());
    let image = Arc::clone(&context.metadata.image());
    let name = group.get(group_key::ERRORS_DEADLETTERQUEUE_TOPIC_NAME);
    let prefix = broker.errors_deadletterqueue_topic_name_prefix().unwrap_or_default();
    if !name.starts_with(prefix) || name.starts_with("__") {
        return Err(misconfigured(format!("the topic name {name:?} must begin with {prefix:?}, and not with \"__\"")));
    }
    let Some(topic) = image.topics().get(&name) else {
        create_topic(context, &name).await?;
        return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into());
    };
    let overrides = image.configs().get(&ConfigResource::topic(&name));
    let config = TopicConfig::new(&broker, overrides.map_or(&Overrides::new(), |overrides| &**overrides));
    if !config.errors_deadletterqueue_group_enable {
        return Err(misconfigured(format!("the topic {name:?} needs {ENABLE_KEY}=true")));
    }
    let index = share.key.partition % topic.partitions.len().max(1) as i32;
    let leader = topic.partition(index).and_then(|it| it.leader).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
    let batch = LetterBatch {
        share: Arc::clone(share),
        letters: letters.to_vec(),
        builder: BatchBuilder::new(),
        max_bytes: config.max_message_bytes as usize,
        memory: context.env.memory(Use::ShareJobs).empty(),
    };
    let copies = group.get(group_key::ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE);
    // The pool ends with the broker. The error is retriable, so the letters stay for the next leader.
    let LetterBatch { builder, memory: _memory, .. } =
        batch.fill(copies).await.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let count = builder.count() as usize;
    let batch = builder.build().map_err(|_| ErrorCode::MESSAGE_TOO_LARGE)?;
    context.coordinators.dead_letters().queue_append(leader, PartitionRef::named(&name, index), batch).await?;
    Ok(count)
}

async fn create_topic(context: &ShareContext, name: &str) -> Result<(), ShareError> {
    const KEY: &str = "errors.deadletterqueue.auto.create.topics.enable";
    if !context.metadata.config().errors_deadletterqueue_auto_create_topics_enable() {
        return Err(misconfigured(format!("the topic {name:?} does not exist; create it, or set {KEY}=true")));
    }
    let configs = [(ENABLE_KEY, "true"), ("message.timestamp.type", "CreateTime")];
    let configs =
        configs.map(|(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) }).into();
    let topic =
        CreatableTopic { name: name.into(), num_partitions: -1, replication_factor: -1, configs, ..Default::default() };
    Ok(context.channel.create_topic(topic).await?)
}

type RemoteBatch = Result<Option<FetchedSlice>, ReadError>;

/// Reads the batch at `offset`, and retries until `deadline` while the store is down.
async fn read_remote(reader: &Arc<Reader>, share: &HostedShare, offset: Offset, deadline: Instant) -> RemoteBatch {
    loop {
        match reader.read_batch(&share.partition, offset, deadline - Instant::now()).await {
            Err(error) if !error.is_damage() && Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
            result => return result,
        }
    }
}

/// A batch for the dead-letter queue, with one record for each of the first letters.
struct LetterBatch {
    share: Arc<HostedShare>,
    letters: Vec<DeadLetter>,
    builder: BatchBuilder,
    /// The queue's `max.message.bytes`.
    max_bytes: usize,
    memory: Lease,
}

impl LetterBatch {
    fn next_letter(&self) -> Option<DeadLetter> {
        self.letters.get(self.builder.count() as usize).copied()
    }

    /// Adds the letters that fit. A letter whose record can't be read gets only its headers. `None` at the shutdown.
    async fn fill(mut self, copies: bool) -> Option<Self> {
        let share = Arc::clone(&self.share);
        let deadline = Instant::now() + REMOTE_TIMEOUT;
        let mut has_failed = false;
        while let Some(letter) = self.next_letter() {
            let remote = match share.context.remote_for(&share.partition, letter.offset).filter(|_| copies) {
                Some(reader) => Some(read_remote(reader, &share, letter.offset, deadline).await),
                None => None,
            };
            match &remote {
                Some(Err(ReadError::Stopped)) => return None,
                // The letter begins the next batch, so that it has the whole timeout.
                Some(Err(_)) if !has_failed && !self.builder.is_empty() => break,
                Some(Err(_)) => has_failed = true,
                _ => {}
            }
            self = share.context.readers.call(move || self.add_letters(copies, remote)).await?;
        }
        Some(self)
    }

    /// Adds letters up to one that needs tiered storage. `remote` is that read for the first. May block on the disk.
    fn add_letters(mut self, copies: bool, mut remote: Option<RemoteBatch>) -> Self {
        while let Some(letter) = self.next_letter() {
            let HostedShare { partition, context, .. } = &*self.share;
            let found: Result<_, Box<dyn Error>> = match remote.take() {
                Some(found) => found.map_err(Into::into),
                None if !copies => Ok(None),
                None => match partition.read(letter.offset, 1, true, Isolation::Uncommitted) {
                    Err(_) if context.remote_for(partition, letter.offset).is_some() => break,
                    found => found.map_err(Into::into),
                },
            };
            if let Err(error) = found.and_then(|found| found.map_or(Ok(()), |found| self.copy_batch(letter, &found))) {
                tracing::warn!(partition = %self.share.partition, offset = %letter.offset, %error, "a dead letter can't be copied");
            }
            if self.next_letter() == Some(letter) {
                self.push(letter, None, None);
            }
        }
        self
    }

    /// Adds the letters whose records are in the same batch of the log as `first`.
    fn copy_batch(&mut self, first: DeadLetter, found: &FetchedSlice) -> Result<(), Box<dyn Error>> {
        let mut bytes = vec![0; found.slice.len];
        found.slice.file.read_exact_at(&mut bytes, found.slice.position)?;
        let stored = AnyBatch::first(&bytes)?;
        stored
            .verify_crc()
            .inspect_err(|_| self.share.partition.repair().request_check(Check::Read(first.offset, 0)))?;

        let mut decompressor = decompressor(&self.share.partition);
        if let AnyBatch::Legacy(message) = stored {
            bytes = message.to_batch(&mut decompressor)?;
        }
        let batch = Batch::parse(&bytes)?;
        if batch.is_control() {
            return Ok(());
        }

        // The batch is read in pieces, because it may be larger than the node can hold.
        walk_contents(&batch, &mut decompressor, &mut |_, record| {
            while let Some(letter) = self.next_letter().filter(|letter| letter.offset.0 <= record.offset(&batch)) {
                let exists = letter.offset.0 == record.offset(&batch);
                self.push(letter, record.key.filter(|_| exists), record.value.filter(|_| exists));
            }
        })?;
        Ok(())
    }

    /// Adds the next letter, or ends the batch if it is full. A key and value that exceed the topic's limit are left out.
    fn push(&mut self, letter: DeadLetter, key: Option<&[u8]>, value: Option<&[u8]>) {
        let HostedShare { key: share, partition, context, .. } = &*self.share;
        let payload = key.unwrap_or_default().len() + value.unwrap_or_default().len();
        let size = RECORD_OVERHEAD + partition.topic.name.len() + share.group.len() + payload;
        let max_batch_bytes = self.max_bytes.min(context.letter_writers.max_batch_bytes);
        if !self.builder.is_empty() && self.builder.uncompressed_size() + size > max_batch_bytes {
            return self.letters.clear();
        }
        let [index, offset, count] =
            [share.partition.into(), letter.offset.0, letter.delivery_count.into()].map(|n: i64| n.to_string());
        // Applications match on these values, so they are Kafka's.
        let cause = if letter.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };
        let headers: [(&str, &str); 6] = [
            ("__dlq.errors.topic", &partition.topic.name),
            ("__dlq.errors.partition", &index),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", &share.group),
            ("__dlq.errors.delivery.count", &count),
            ("__dlq.errors.message", cause),
        ];
        let (key, value) = if BATCH_OVERHEAD + size <= self.max_bytes { (key, value) } else { (None, None) };
        self.builder.push_named(
            context.env.now_ms(),
            key,
            value,
            &headers.map(|(name, text)| (name, Some(text.as_bytes()))),
        );
        self.memory.resize(2 * self.builder.uncompressed_size());
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;
    use milena_memory::Budget;

    use super::*;

    #[tokio::test]
    async fn a_group_whose_queue_hangs_leaves_a_turn_to_the_others() {
        let writers = LetterWriters::new(&Env::real().with_memory(Budget::new(Some(128 << 20))));
        let [stuck, healthy] = ["stuck", "healthy"].map(Arc::<str>::from);

        let mut hanging = [(); 5].map(|()| Box::pin(writers.in_turn(&stuck, pending::<()>())));
        assert!(hanging.iter_mut().all(|write| write.now_or_never().is_none()));

        assert!(writers.in_turn(&healthy, ready(())).now_or_never().is_some());
    }
}
