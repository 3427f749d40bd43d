//! The sender's transaction handling. It adds partitions to a transaction where the client must (transaction version
//! 1), and ends the transaction once all its records have completed.

use std::sync::Arc;
use std::task::{Context, Poll};

use milena_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use milena_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest};
use rustc_hash::FxHashSet;
use tokio::time::Instant;

use super::{Sender, Waiting};
use crate::call::Target;
use crate::client::Client;
use crate::coordinators::CoordinatorKind;
use crate::downgrade;
use crate::error::{Error, check};
use crate::producer::accumulator::Key;
use crate::producer::sequences::ProducerIdAndEpoch;
use crate::producer::transaction::{Phase, Transactions, is_fatal};

/// The last version of AddPartitionsToTxn that clients send.
const ADD_BY_CLIENT: i16 = 3;
/// First version of EndTxn that bumps the producer epoch.
const END_WITH_EPOCH: i16 = 5;
/// The feature whose level 2 lets a Produce request add partitions to a transaction implicitly.
const FEATURE: &str = "transaction.version";

/// The partitions of an AddPartitionsToTxn request, and its result.
type Added = (Vec<Key>, Result<(), Error>);
/// The result of EndTxn: the identity for the next transaction, if the coordinator returns one.
type Next = Result<Option<ProducerIdAndEpoch>, Error>;

/// The sender's part of a transactional producer.
pub(super) struct Transactional {
    pub(super) shared: Arc<Transactions>,
    id: String,
    /// The partitions that have been added to the transaction.
    added: FxHashSet<Key>,
    to_add: FxHashSet<Key>,
    adding: Option<Waiting<Added>>,
    /// Whether the in-flight EndTxn request commits, and its future.
    ending: Option<(bool, Waiting<Next>)>,
    /// Whether a failure requires a new epoch after the transaction is aborted.
    needs_epoch: bool,
    /// The previous identity, to send in the next InitProducerId.
    before: Option<ProducerIdAndEpoch>,
}

impl Transactional {
    pub(super) fn new(shared: Arc<Transactions>, id: String) -> Self {
        Self {
            shared,
            id,
            added: FxHashSet::default(),
            to_add: FxHashSet::default(),
            adding: None,
            ending: None,
            needs_epoch: false,
            before: None,
        }
    }

    /// Whether a batch of the partition may be sent. If the partition must first be added to the transaction, schedules
    /// that.
    pub(super) fn may_send(&mut self, key: Key) -> bool {
        if self.added.contains(&key) {
            return true;
        }
        if self.shared.is_version_2() {
            self.shared.start();
            return self.added.insert(key);
        }
        self.to_add.insert(key);
        false
    }

    /// Requests the producer id and the next epoch. Also returns whether the cluster uses transaction version 2.
    pub(super) fn init_producer_id(
        &self,
        client: &Client,
        timeout_ms: i32,
    ) -> Waiting<Result<(ProducerIdAndEpoch, bool), Error>> {
        let (client, id, before) = (client.clone(), self.id.clone(), self.before);
        Box::pin(async move {
            let target = Target::Coordinator(CoordinatorKind::Transaction, &id);
            let request = InitProducerIdRequest {
                transactional_id: Some(id.as_str().into()),
                transaction_timeout_ms: timeout_ms,
                producer_id: before.map_or(-1, |before| before.id),
                producer_epoch: before.map_or(-1, |before| before.epoch),
                ..Default::default()
            };
            let identity = client.call(target, &request).downgrade(downgrade::init_producer_id).read(|response| {
                check(response.error_code, None)?;
                Ok(ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch })
            });
            let identity = identity.await?;
            let version = client.connection(target).await?.versions().feature(FEATURE);
            Ok((identity, version >= 2))
        })
    }
}

impl Sender {
    /// Starts the transaction's next step.
    pub(super) fn advance_transaction(&mut self, now: Instant) {
        let Some(transactional) = &mut self.transactional else { return };
        if transactional.adding.is_none() && !transactional.to_add.is_empty() {
            let keys: Vec<Key> = transactional.to_add.drain().collect();
            transactional.shared.start();
            let adding = self.add_partitions(keys);
            if let Some(transactional) = &mut self.transactional {
                transactional.adding = adding;
            }
        }
        let Some(transactional) = &self.transactional else { return };
        let Phase::Ending { commit } = transactional.shared.phase() else { return };
        if transactional.ending.is_some() {
            return;
        }
        let failure = transactional.shared.failure();
        if !commit || failure.is_some() {
            self.fail_unsent(&Error::Aborted);
        }
        let busy = self.transactional.as_ref().is_some_and(|transactional| transactional.adding.is_some());
        if busy || self.accumulator.has_unfinished() || !self.may_try(now) {
            return;
        }
        self.end(commit && failure.is_none());
    }

    fn add_partitions(&self, keys: Vec<Key>) -> Option<Waiting<Added>> {
        let transactional = self.transactional.as_ref()?;
        let identity = self.identity?;
        let (client, id) = (self.client.clone(), transactional.id.clone());
        let names: Vec<_> = keys.iter().map(|key| (Arc::clone(&self.accumulator.topic(key.0).name), key.1)).collect();
        Some(Box::pin(async move {
            let topic = |(name, partition): &(Arc<str>, i32)| AddPartitionsToTxnTopic {
                name: name.to_string().into(),
                partitions: vec![*partition].into(),
            };
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: id.as_str().into(),
                v3_and_below_producer_id: identity.id,
                v3_and_below_producer_epoch: identity.epoch,
                v3_and_below_topics: merged(names.iter().map(topic)),
                ..Default::default()
            };
            let target = Target::Coordinator(CoordinatorKind::Transaction, &id);
            let added = client.call(target, &request).versions(..=ADD_BY_CLIENT).read(|response| {
                let topics = response.results_by_topic_v3_and_below.iter();
                let mut partitions = topics.flat_map(|topic| &topic.results_by_partition);
                partitions.try_for_each(|partition| check(partition.partition_error_code, None))
            });
            let added = added.await;
            (keys, added)
        }))
    }

    /// Sends EndTxn, unless the transaction never started at the coordinator.
    fn end(&mut self, commit: bool) {
        let Some(transactional) = &mut self.transactional else { return };
        let identity = self.identity.filter(|_| transactional.shared.is_started());
        let Some(identity) = identity else { return self.ended(commit, Ok(None)) };
        let (client, id) = (self.client.clone(), transactional.id.clone());
        let version_2 = transactional.shared.is_version_2();
        let ending = async move {
            let request = EndTxnRequest {
                transactional_id: id.as_str().into(),
                producer_id: identity.id,
                producer_epoch: identity.epoch,
                committed: commit,
            };
            let versions = if version_2 { END_WITH_EPOCH..=i16::MAX } else { 0..=END_WITH_EPOCH - 1 };
            let target = Target::Coordinator(CoordinatorKind::Transaction, &id);
            let ended = client.call(target, &request).versions(versions).read(|response| {
                check(response.error_code, None)?;
                let next = ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch };
                Ok((next.id >= 0).then_some(next))
            });
            ended.await
        };
        transactional.ending = Some((commit, Box::pin(ending)));
    }

    /// Handles the result of EndTxn, or the end of a transaction that needed none.
    fn ended(&mut self, commit: bool, ended: Next) {
        let Some(transactional) = &mut self.transactional else { return };
        match ended {
            Ok(next) => (self.identity, self.failures) = (next.or(self.identity), 0),
            Err(error) if is_fatal(&error) => return self.fail_all(&error),
            // Retry until the result is known.
            Err(error) if error.is_retriable() => return self.back_off(),
            // The commit failed, so the next step aborts.
            Err(error) if commit => return transactional.shared.fail(&error),
            // The coordinator no longer knows the producer.
            Err(_) => self.identity = None,
        }
        (transactional.added, transactional.to_add) = (FxHashSet::default(), FxHashSet::default());
        // A transaction that never started has used no sequence numbers and sent no EndTxn, so the producer may be fenced
        // without knowing it. It keeps its epoch, because before Kafka 2.5 asking for a new one fences any successor. On those
        // brokers, a successor that starts between a successful EndTxn and the InitProducerId that follows is still fenced.
        let needs_epoch = std::mem::take(&mut transactional.needs_epoch) && transactional.shared.is_started();
        if needs_epoch && !transactional.shared.is_version_2() {
            transactional.before = self.identity.take();
        }
        if let Some(identity) = self.identity {
            transactional.shared.set_identity(identity);
        }
        transactional.shared.ended(self.identity.is_some());
    }

    /// Polls the in-flight transaction requests. Returns whether one has completed.
    pub(super) fn poll_transaction(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(transactional) = &mut self.transactional else { return false };
        let mut progressed = false;
        if let Some(adding) = &mut transactional.adding
            && let Poll::Ready((keys, added)) = adding.as_mut().poll(cx)
        {
            transactional.adding = None;
            progressed = true;
            match added {
                Ok(()) => transactional.added.extend(keys),
                Err(error) => self.fail_transaction(&error, is_fatal(&error)),
            }
        }
        let Some(transactional) = &mut self.transactional else { return progressed };
        if let Some((commit, ending)) = &mut transactional.ending
            && let Poll::Ready(ended) = ending.as_mut().poll(cx)
        {
            let commit = *commit;
            transactional.ending = None;
            progressed = true;
            self.ended(commit, ended);
        }
        progressed
    }

    /// Prevents the transaction from committing. A `fatal` error also makes the producer unusable.
    pub(super) fn fail_transaction(&mut self, error: &Error, fatal: bool) {
        let Some(transactional) = &mut self.transactional else { return };
        transactional.needs_epoch = true;
        if fatal {
            self.fail_all(error);
        } else {
            transactional.shared.fail(error);
        }
    }
}

/// Merges entries for the same topic.
fn merged<'a>(topics: impl Iterator<Item = AddPartitionsToTxnTopic<'a>>) -> Vec<AddPartitionsToTxnTopic<'a>> {
    let mut merged: Vec<AddPartitionsToTxnTopic<'a>> = Vec::new();
    for topic in topics {
        match merged.iter_mut().find(|other| other.name == topic.name) {
            Some(other) => other.partitions.to_mut().extend_from_slice(&topic.partitions),
            None => merged.push(topic),
        }
    }
    merged
}
