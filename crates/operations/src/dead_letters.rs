//! Returns dead letters to their topics, for `milena topic redrive` and the console.
//!
//! A letter and its receipt are written in one transaction. All runs on a queue share a transactional id, and each reads the
//! receipts after it has fenced the others. So a `read_committed` consumer gets a letter once, whichever run is interrupted.

mod access;
mod error;
mod letter;
mod original;
mod receipts;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Compression, Producer, RecordMetadata, Topic, Transaction};

pub use self::access::{Access, Job};
pub use self::error::Error;
pub use self::letter::DeadLetter;
pub use self::original::{Original, Outgoing, OwnedHeader, Place};
use self::receipts::{Receipt, Receipts};
pub use self::scan::Span;
use crate::mirror;

/// Limit on the letters of one transaction, which holds up the `read_committed` consumers of their topics.
const MAX_LETTERS: usize = 100;

/// What has become of a letter.
#[derive(Debug)]
pub enum Outcome {
    /// It was written here, or a dry run would write it.
    Returned(Option<RecordMetadata>),
    /// It has a receipt.
    AlreadyReturned,
    /// It stays without a receipt, so a later run tries it again.
    Failed(Error),
}

/// The outcome for one record of the queue.
#[derive(Debug)]
pub struct Report {
    /// Its place in the queue.
    pub place: Place,
    /// The topic that it is for, if that is known.
    pub to: Option<String>,
    /// What has become of it.
    pub outcome: Outcome,
}

/// A letter that waits for its transaction.
struct Pending {
    original: Original,
    receipt: Receipt,
}

/// One run on a queue. It must be [closed](Self::close). Its futures may be dropped: a letter without a report has then
/// either returned with its receipt, or not at all.
pub struct Redrive {
    access: Access,
    queue: Arc<Topic>,
    is_dry_run: bool,
    receipts: Receipts,
    targets: BTreeMap<String, Arc<Topic>>,
    /// All have the same codec.
    pending: Vec<Pending>,
    reports: Vec<Report>,
    producer: Option<Producer>,
    /// The producer's codec, while `receipts` has all that were committed up to the producer's last transaction.
    current_codec: Option<Compression>,
}

impl Redrive {
    /// Reads the committed receipts of a queue. Nothing is changed, and no other run is fenced, before a letter is sent.
    pub async fn open(access: Access, queue: &str, is_dry_run: bool) -> Result<Self, Error> {
        access::reject_internal(queue)?;
        let queue = access.fresh_topic(queue).await?;
        let receipts = Receipts::read(&access, &queue.name).await?;
        Ok(Self {
            access,
            queue,
            is_dry_run,
            receipts,
            targets: BTreeMap::new(),
            pending: Vec::new(),
            reports: Vec::new(),
            producer: None,
            current_codec: None,
        })
    }

    /// Whether the record at this place of the queue has a receipt.
    pub async fn has_returned(&self, place: Place, letter: Option<&DeadLetter>) -> Result<bool, Error> {
        Ok(self.receipts.contains(&Receipt::new(&self.access, &self.queue, place, letter).await?))
    }

    /// As [`add`](Self::add), for the record at this place of the queue.
    pub async fn add_place(&mut self, place: Place, to: Option<&str>) -> Result<(), Error> {
        match Original::read(&self.access, &self.queue.name, place).await {
            Ok(original) => self.add(original, to).await,
            Err(error) => self.fail(place, to.map(str::to_owned), error),
        }
    }

    /// Returns a record of the queue with the next transaction, to the topic in its headers or else `to`.
    ///
    /// # Errors
    /// The run cannot go on. An error of this letter alone is in its report.
    pub async fn add(&mut self, original: Original, to: Option<&str>) -> Result<(), Error> {
        let place = original.place;
        let name = to.or(original.destination()).map(str::to_owned);
        let letter = match self.prepare(original, to).await {
            Ok(Some(letter)) => letter,
            Ok(None) => {
                self.reports.push(Report { place, to: name, outcome: Outcome::AlreadyReturned });
                return Ok(());
            }
            Err(error) => return self.fail(place, name, error),
        };

        if self.pending.last().is_some_and(|last| last.codec() != letter.codec()) {
            self.flush().await?;
        }
        self.pending.push(letter);

        let bytes: usize = self.pending.iter().map(|letter| letter.original.memory_bytes()).sum();
        if self.pending.len() == MAX_LETTERS || bytes >= self.access.max_held_bytes() {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the letters that were added.
    pub async fn flush(&mut self) -> Result<(), Error> {
        let letters = std::mem::take(&mut self.pending);
        let mut batches = Vec::from_iter(letters.chunks(MAX_LETTERS));
        while let Some(batch) = batches.pop() {
            match (self.send(batch).await, batch) {
                (Err(error @ Error::Rejected { .. }), [only]) => self.reports.push(only.report(Outcome::Failed(error))),
                // One letter has aborted the transaction. It must not keep the others back.
                (Err(Error::Rejected { .. }), _) => batches.extend(batch.chunks(1).rev()),
                (sent, _) => sent?,
            }
        }
        Ok(())
    }

    /// The outcomes since the last call.
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// Waits this long for the end of an interrupted transaction, which would hold up consumers until it times out.
    pub async fn close(&mut self, grace_period: Duration) {
        self.current_codec = None;
        if let Some(producer) = self.producer.take() {
            producer.close(grace_period).await;
        }
    }

    fn fail(&mut self, place: Place, to: Option<String>, error: Error) -> Result<(), Error> {
        if error.is_outage() {
            return Err(error);
        }
        self.reports.push(Report { place, to, outcome: Outcome::Failed(error) });
        Ok(())
    }

    /// `None` if the letter is known to have a receipt.
    async fn prepare(&mut self, mut original: Original, to: Option<&str>) -> Result<Option<Pending>, Error> {
        let receipt = Receipt::new(&self.access, &self.queue, original.place, original.letter.as_ref()).await?;
        if self.receipts.contains(&receipt) {
            return Ok(None);
        }

        if to.is_none() || original.letter.is_some() {
            original = original.restore(&self.access).await?;
        }
        let target = self.target(to.unwrap_or(&original.topic)).await?;
        original.partition = original.partition_in(&target);
        original.topic = target.name.to_string();
        Ok(Some(Pending { original, receipt }))
    }

    async fn target(&mut self, name: &str) -> Result<Arc<Topic>, Error> {
        if let Some(known) = self.targets.get(name) {
            return Ok(Arc::clone(known));
        }
        let topic = self.access.destination(name).await?;

        // The producer would retry until the transaction times out.
        let read_only =
            mirror::read_only(&self.access.admin, &[name.to_owned()]).await.map_err(Error::of_topic(name))?;
        if let Some((topic, reason)) = read_only.into_iter().next() {
            return Err(Error::ReadOnly { topic, reason });
        }
        self.targets.insert(name.to_owned(), Arc::clone(&topic));
        Ok(topic)
    }

    /// Sends those letters in one transaction that have no receipt, and reports all of them unless it fails.
    async fn send(&mut self, letters: &[Pending]) -> Result<(), Error> {
        let producer = if self.is_dry_run { None } else { Some(self.fenced_producer(letters[0].codec()).await?) };

        let mut seen = BTreeSet::new();
        let (new, repeated): (Vec<_>, Vec<_>) = letters
            .iter()
            .partition(|letter| !self.receipts.contains(&letter.receipt) && seen.insert(letter.receipt.identity()));

        // After a failure, the outcome may be unknown, and the producer may have taken the id back from another run.
        let codec = self.current_codec.take();
        let mut written = Vec::new().into_iter();
        if let Some(producer) = &producer {
            written = self.transact(producer, &new).await?.into_iter();
        }

        self.reports.extend(new.iter().map(|letter| letter.report(Outcome::Returned(written.next()))));
        self.reports.extend(repeated.iter().map(|letter| letter.report(Outcome::AlreadyReturned)));
        for letter in new {
            self.receipts.insert(&letter.receipt)?;
        }
        self.current_codec = codec;
        Ok(())
    }

    /// A letter keeps its codec, because it may not fit its topic without one, and the topic's consumers may lack another.
    async fn fenced_producer(&mut self, codec: Compression) -> Result<Producer, Error> {
        if let Some(producer) = self.producer.as_ref().filter(|_| self.current_codec == Some(codec)) {
            return Ok(producer.clone());
        }
        self.close(Duration::ZERO).await;
        self.receipts.create_topic(&self.access).await?;

        let builder = self.access.admin.client().producer().transactional_id(self.transactional_id());
        // The record is in memory already, and its topic limits its size.
        let builder =
            builder.auto_create_topics(false).compression(codec).set("max.request.size", &i32::MAX.to_string());
        let producer = builder.and_then(|builder| builder.build()).map_err(|error| self.transaction_error(error))?;
        self.producer = Some(producer.clone());

        // The first transaction begins once that of an earlier run has ended, and no such run can commit another.
        let fenced = async { producer.begin().await?.abort().await };
        fenced.await.map_err(|error| self.transaction_error(error))?;
        self.receipts.read_to_end(&self.access).await?;
        self.current_codec = Some(codec);
        Ok(producer)
    }

    async fn transact(&self, producer: &Producer, letters: &[&Pending]) -> Result<Vec<RecordMetadata>, Error> {
        let transaction = producer.begin().await.map_err(|error| self.transaction_error(error))?;
        match self.write(producer, &transaction, letters).await {
            Ok(written) => {
                transaction.commit().await.map_err(|error| self.transaction_error(error))?;
                Ok(written)
            }
            Err(error) => {
                transaction.abort().await.map_err(|error| self.transaction_error(error))?;
                Err(error)
            }
        }
    }

    async fn write(
        &self,
        producer: &Producer,
        transaction: &Transaction,
        letters: &[&Pending],
    ) -> Result<Vec<RecordMetadata>, Error> {
        // The receipts go first, so that a run which may not write them shows no letter to `read_uncommitted` consumers.
        let topic = self.receipts.topic();
        let mut deliveries = Vec::new();
        for letter in letters {
            deliveries.push(transaction.send(&letter.receipt.record(topic)).await.map_err(Error::of_topic(topic))?);
        }
        producer.flush().await;
        for delivery in deliveries.drain(..) {
            delivery.await.map_err(Error::of_topic(topic))?;
        }

        for Pending { original, .. } in letters {
            let headers = original.record.header_slices();
            let record = original.record.to(&original.topic, original.partition, &headers);
            deliveries.push(transaction.send(&record).await.map_err(Error::of_letter(&original.topic))?);
        }
        producer.flush().await;

        let mut written = Vec::new();
        for (letter, delivery) in letters.iter().zip(deliveries) {
            written.push(delivery.await.map_err(Error::of_letter(&letter.original.topic))?);
        }
        Ok(written)
    }

    fn transactional_id(&self) -> String {
        format!("milena-redrive.{}", self.queue.name)
    }

    fn transaction_error(&self, error: milena_client::Error) -> Error {
        Error::of_transaction(self.transactional_id(), error)
    }
}

impl Pending {
    fn codec(&self) -> Compression {
        self.original.record.compression
    }

    fn report(&self, outcome: Outcome) -> Report {
        Report { place: self.original.place, to: Some(self.original.topic.clone()), outcome }
    }
}
