//! Transactions: the guard that callers hold, and the state that it shares with the sender. The sender does the work,
//! so a transaction ends even if the caller's futures are dropped.

use milena_protocol::ErrorCode;
use milena_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use milena_protocol::messages::{AddOffsetsToTxnRequest, TxnOffsetCommitRequest};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Producer;
use super::delivery::Delivery;
use super::record::Record;
use super::sequences::ProducerIdAndEpoch;
use crate::admin::{self, CommittedOffset};
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::error::{Error, check};
use crate::topic_partition::TopicPartition;

/// Last version of TxnOffsetCommit that requires AddOffsetsToTxn first.
const OFFSETS_ADDED_BEFORE: i16 = 4;
/// First version of TxnOffsetCommit that can fence a group member (KIP-447).
const OFFSETS_OF_MEMBERS: i16 = 3;
/// Last version of TxnOffsetCommit with topic names.
const OFFSETS_BY_NAME: i16 = 5;

/// The producer's transaction state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// No transaction has begun yet.
    New,
    /// The producer has no id yet, or needs a new epoch.
    Starting,
    /// A transaction can begin.
    Ready,
    /// A transaction is in progress.
    Open,
    /// The transaction is being committed or aborted.
    Ending { commit: bool },
}

/// State shared by the transaction guard and the sender.
#[derive(Debug)]
pub(super) struct Transactions {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug)]
struct Inner {
    phase: Phase,
    /// The producer id and epoch, and whether the cluster uses transaction version 2 (KIP-890).
    identity: Option<(ProducerIdAndEpoch, bool)>,
    /// Whether the coordinator has, or may have, an ongoing transaction.
    started: bool,
    /// The abortable error that prevents a commit.
    failed: Option<Error>,
    /// The fatal error that prevents further transactions.
    fatal: Option<Error>,
    /// The result of the last transaction, until a caller takes it.
    ended: Option<Result<(), Error>>,
}

impl Transactions {
    pub(super) fn new() -> Self {
        let inner = Inner { phase: Phase::New, identity: None, started: false, failed: None, fatal: None, ended: None };
        Self { inner: Mutex::new(inner), changed: Notify::new() }
    }

    pub(super) fn phase(&self) -> Phase {
        self.inner.lock().phase
    }

    /// Records the assigned producer id and epoch.
    pub(super) fn initialized(&self, identity: ProducerIdAndEpoch, version_2: bool) {
        let mut inner = self.inner.lock();
        inner.identity = Some((identity, version_2));
        if inner.phase == Phase::Starting {
            inner.phase = Phase::Ready;
        }
        drop(inner);
        self.changed.notify_waiters();
    }

    pub(super) fn is_version_2(&self) -> bool {
        self.inner.lock().identity.is_some_and(|(_, version_2)| version_2)
    }

    /// Records that the coordinator may now have an ongoing transaction.
    pub(super) fn start(&self) {
        self.inner.lock().started = true;
    }

    pub(super) fn is_started(&self) -> bool {
        self.inner.lock().started
    }

    /// Records an abortable error, which prevents a commit.
    pub(super) fn fail(&self, error: &Error) {
        let mut inner = self.inner.lock();
        if matches!(inner.phase, Phase::Open | Phase::Ending { commit: true }) {
            inner.failed.get_or_insert_with(|| error.clone());
        }
    }

    /// Records a fatal error, which prevents further transactions.
    pub(super) fn fail_fatally(&self, error: &Error) {
        let mut inner = self.inner.lock();
        let fatal =
            inner.fatal.get_or_insert_with(|| Error::Transaction { fatal: true, cause: Box::new(error.clone()) });
        let fatal = fatal.clone();
        if matches!(inner.phase, Phase::Ending { .. }) {
            inner.phase = Phase::Starting;
            inner.ended = Some(Err(fatal));
        }
        drop(inner);
        self.changed.notify_waiters();
    }

    /// The error that prevents a commit, if any.
    pub(super) fn failure(&self) -> Option<Error> {
        let inner = self.inner.lock();
        let abortable = inner.failed.clone().map(|cause| Error::Transaction { fatal: false, cause: Box::new(cause) });
        inner.fatal.clone().or(abortable)
    }

    /// Sets the identity for the next transaction.
    pub(super) fn set_identity(&self, identity: ProducerIdAndEpoch) {
        if let Some((before, _)) = &mut self.inner.lock().identity {
            *before = identity;
        }
    }

    /// Completes the transaction. `ready` is whether the next one can begin without InitProducerId.
    pub(super) fn ended(&self, ready: bool) {
        let failure = self.failure();
        let mut inner = self.inner.lock();
        let commit_requested = inner.phase == Phase::Ending { commit: true };
        inner.ended = Some(failure.filter(|_| commit_requested).map_or(Ok(()), Err));
        inner.phase = if ready { Phase::Ready } else { Phase::Starting };
        (inner.failed, inner.started) = (None, false);
        drop(inner);
        self.changed.notify_waiters();
    }

    /// Requests a commit or abort. Returns whether a transaction was open.
    fn end(&self, commit: bool) -> bool {
        let mut inner = self.inner.lock();
        let open = inner.phase == Phase::Open;
        if open {
            inner.phase = Phase::Ending { commit };
            inner.ended = None;
        }
        open
    }

    /// Waits until `check` returns `Some`.
    async fn wait_for<T>(&self, mut check: impl FnMut(&mut Inner) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(&mut self.inner.lock()) {
                return found;
            }
            changed.await;
        }
    }

    async fn wait_until_ended(&self) -> Result<(), Error> {
        self.wait_for(|inner| inner.ended.take().or_else(|| inner.fatal.clone().map(Err))).await
    }

    /// Whether this is the first transaction, for which the sender must request a producer id.
    fn is_first(&self) -> bool {
        let mut inner = self.inner.lock();
        let first = inner.phase == Phase::New;
        if first {
            inner.phase = Phase::Starting;
        }
        first
    }

    async fn begin(&self) -> Result<(), Error> {
        let result = self.wait_for(|inner| {
            if let Some(fatal) = &inner.fatal {
                return Some(Err(fatal.clone()));
            }
            (inner.phase == Phase::Ready).then(|| {
                inner.phase = Phase::Open;
                Ok(())
            })
        });
        result.await
    }
}

/// The group, and the member of it, for which a transaction commits offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMetadata {
    /// `group.id`.
    pub group: String,
    /// The generation or member epoch; -1 for a non-member.
    pub generation: i32,
    /// The member id; empty for a non-member.
    pub member: String,
    /// `group.instance.id`.
    pub instance: Option<String>,
}

impl GroupMetadata {
    /// Metadata for committing to a group without being a member.
    pub fn of(group: impl Into<String>) -> Self {
        Self { group: group.into(), generation: -1, member: String::new(), instance: None }
    }
}

/// An open transaction; see [`Producer::begin`]. Dropping it aborts the transaction.
#[derive(Debug)]
#[must_use = "a transaction that is dropped is aborted"]
pub struct Transaction(Producer);

impl Drop for Transaction {
    fn drop(&mut self) {
        self.0.end_transaction(false);
    }
}

impl Transaction {
    pub(super) async fn begin(producer: &Producer) -> Result<Self, Error> {
        let transactions = producer.transactions()?;
        if transactions.is_first() {
            producer.wake_sender();
        }
        let within = producer.0.config.max_block.max(producer.client().config().api_timeout);
        loop {
            match timeout(within, transactions.begin()).await {
                Ok(result) => return result.map(|()| Self(producer.clone())),
                Err(_) if transactions.phase() == Phase::Starting => {
                    return Err(Error::timeout("InitProducerId at the transaction coordinator", within, None));
                }
                // The wait for the previous transaction has no time limit.
                Err(_) => {}
            }
        }
    }

    /// Sends a record in the transaction, like [`Producer::send`].
    ///
    /// # Errors
    /// The errors of [`Producer::send`], and [`Error::Transaction`] when the transaction can no longer be committed.
    pub async fn send(&self, record: &Record<'_>) -> Result<Delivery, Error> {
        if let Some(failure) = self.0.transactions()?.failure() {
            return Err(failure);
        }
        self.0.send_any(record).await
    }

    /// Commits a group's offsets as part of the transaction. Each is the offset of the next record to consume. Brokers
    /// before Kafka 2.5 cannot check a member's generation, and need [`GroupMetadata::of`].
    ///
    /// ```no_run
    /// # use milena_client::{Consumer, Error, Producer, Record};
    /// # async fn example(consumer: &mut Consumer, producer: &Producer) -> Result<(), Error> {
    /// let records = consumer.recv().await?;
    /// let transaction = producer.begin().await?;
    /// for record in &records {
    ///     transaction.send(&Record::to("doubled").value(record.value.unwrap_or_default())).await?;
    /// }
    /// transaction.send_offsets(&consumer.positions(), &consumer.group_metadata()?).await?;
    /// transaction.commit().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Transaction`], after which the transaction cannot be committed.
    pub async fn send_offsets(
        &self,
        offsets: &[(TopicPartition, CommittedOffset)],
        group: &GroupMetadata,
    ) -> Result<(), Error> {
        let transactions = self.0.transactions()?;
        if let Some(failure) = transactions.failure() {
            return Err(failure);
        }
        transactions.start();
        if let Err(error) = self.try_send_offsets(offsets, group).await {
            if is_fatal(&error) {
                transactions.fail_fatally(&error);
            } else {
                transactions.fail(&error);
            }
            return Err(transactions.failure().unwrap_or(error));
        }
        Ok(())
    }

    async fn try_send_offsets(
        &self,
        offsets: &[(TopicPartition, CommittedOffset)],
        group: &GroupMetadata,
    ) -> Result<(), Error> {
        let (client, transactional_id) = (self.0.client(), self.0.transactional_id());
        let identity = self.0.transactions()?.inner.lock().identity;
        let (identity, version_2) = identity.ok_or(Error::Closed)?;
        if !version_2 {
            let request = AddOffsetsToTxnRequest {
                transactional_id: transactional_id.into(),
                producer_id: identity.id,
                producer_epoch: identity.epoch,
                group_id: group.group.as_str().into(),
            };
            let target = Target::Coordinator(CoordinatorKind::Transaction, transactional_id);
            client.call(target, &request).read(|response| check(response.error_code, None)).await?;
        }
        let request = TxnOffsetCommitRequest {
            transactional_id: transactional_id.into(),
            group_id: group.group.as_str().into(),
            producer_id: identity.id,
            producer_epoch: identity.epoch,
            generation_id_or_member_epoch: group.generation,
            member_id: group.member.as_str().into(),
            group_instance_id: group.instance.as_deref().map(Into::into),
            topics: by_topic(offsets),
        };
        let is_member = group.generation >= 0 || !group.member.is_empty() || group.instance.is_some();
        let oldest = if is_member { OFFSETS_OF_MEMBERS } else { 0 };
        let versions =
            if version_2 { OFFSETS_ADDED_BEFORE + 1..=OFFSETS_BY_NAME } else { oldest..=OFFSETS_ADDED_BEFORE };
        let target = Target::Coordinator(CoordinatorKind::Group, &group.group);
        let commit = client.call(target, &request).versions(versions).read(|response| {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check(partition.error_code, None))
        });
        commit.await
    }

    /// Waits until all records are written, and commits the transaction. The commit continues if this future is
    /// dropped.
    ///
    /// # Errors
    /// [`Error::Transaction`]. Unless the error is fatal, the transaction was aborted instead. After a fatal error,
    /// such as closing the producer during the commit, the result may be unknown.
    pub async fn commit(self) -> Result<(), Error> {
        self.0.end_transaction(true);
        self.0.transactions()?.wait_until_ended().await
    }

    /// Aborts the transaction and waits until that is done.
    ///
    /// # Errors
    /// [`Error::Transaction`] when the producer is unusable.
    pub async fn abort(self) -> Result<(), Error> {
        self.0.end_transaction(false);
        self.0.transactions()?.wait_until_ended().await
    }
}

impl Producer {
    fn end_transaction(&self, commit: bool) {
        if self.transactions().is_ok_and(|transactions| transactions.end(commit)) {
            self.wake_sender();
        }
    }
}

fn by_topic(offsets: &[(TopicPartition, CommittedOffset)]) -> Vec<TxnOffsetCommitRequestTopic<'_>> {
    let partition = |(partition_index, offset): (i32, &CommittedOffset)| TxnOffsetCommitRequestPartition {
        partition_index,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch.unwrap_or(-1),
        committed_metadata: Some(offset.metadata.clone().into()),
    };
    let topics = admin::by_topic(offsets.iter().map(|(partition, offset)| (partition, offset)));
    let topic = |(name, partitions): (&str, Vec<_>)| TxnOffsetCommitRequestTopic {
        name: name.to_owned().into(),
        partitions: partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    topics.into_iter().map(topic).collect()
}

/// Whether this error is fatal for a transactional producer.
pub(super) fn is_fatal(error: &Error) -> bool {
    match error {
        Error::Broker { code, .. } => matches!(
            *code,
            ErrorCode::PRODUCER_FENCED
                | ErrorCode::INVALID_PRODUCER_EPOCH
                | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
                | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                | ErrorCode::INVALID_TXN_STATE
                | ErrorCode::INVALID_TRANSACTION_TIMEOUT
                | ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT
        ),
        Error::UnsupportedVersion { .. } | Error::Closed => true,
        _ => false,
    }
}
