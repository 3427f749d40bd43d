//! Delivery results: one [`Completion`] per batch, shared by the futures of all its records.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use rustc_hash::FxHashMap;

use super::record::RecordMetadata;
use crate::error::Error;

/// The result of a batch.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    /// The batch was written. `append_time` is set if the topic uses `LogAppendTime`.
    Written { base_offset: Option<i64>, append_time: Option<i64> },
    /// The batch failed, or its result is unknown. `records` has per-record errors, by index in the batch.
    Failed { error: Error, records: Option<Arc<FxHashMap<i32, Error>>> },
    /// The batch was too large and was split. Each part comes with the index of its first record. A batch that was joined
    /// to an earlier one has that as its only part, with a negative index.
    Split(Arc<[(i32, Arc<Completion>)]>),
    /// The broker has rejected the records with these indexes, which ascend. The others form the batch `rest`.
    Sifted { rejected: Arc<[(i32, Error)]>, rest: Arc<Completion> },
}

/// The shared result of one batch.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Waiting(Vec<Waker>),
    Done(Outcome),
}

impl Completion {
    pub(super) fn new(topic: Arc<str>, partition: i32) -> Self {
        Self { topic, partition, state: Mutex::new(State::Waiting(Vec::new())) }
    }

    /// Sets the outcome and wakes all waiters. Does nothing if the batch has already completed.
    pub(super) fn complete(&self, outcome: Outcome) {
        let mut state = self.state.lock();
        if let State::Waiting(wakers) = &mut *state {
            let wakers = std::mem::take(wakers);
            *state = State::Done(outcome);
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(*self.state.lock(), State::Done(_))
    }

    /// Returns the outcome, or registers the waker of `cx`. `waker_slot` is the caller's slot in the list of wakers.
    fn poll(&self, cx: &mut Context<'_>, waker_slot: &mut Option<usize>) -> Poll<Outcome> {
        match &mut *self.state.lock() {
            State::Done(outcome) => Poll::Ready(outcome.clone()),
            State::Waiting(wakers) => {
                match waker_slot.and_then(|waker_slot| wakers.get_mut(waker_slot)) {
                    Some(waker) => waker.clone_from(cx.waker()),
                    None => {
                        *waker_slot = Some(wakers.len());
                        wakers.push(cx.waker().clone());
                    }
                }
                Poll::Pending
            }
        }
    }

    /// Waits until the batch, and all parts that it was split into, have completed.
    pub(super) async fn ended(self: Arc<Self>) {
        let mut left = vec![self];
        while let Some(completion) = left.pop() {
            let mut waker_slot = None;
            match poll_fn(|cx| completion.poll(cx, &mut waker_slot)).await {
                Outcome::Split(parts) => left.extend(parts.iter().map(|(_, part)| Arc::clone(part))),
                Outcome::Sifted { rest, .. } => left.push(rest),
                Outcome::Written { .. } | Outcome::Failed { .. } => {}
            }
        }
    }
}

/// A future for the result of a record; see [`Producer::send`](super::Producer::send). Dropping it does not cancel the
/// record.
#[derive(Debug)]
pub struct Delivery {
    completion: Arc<Completion>,
    index: i32,
    timestamp: i64,
    waker_slot: Option<usize>,
}

impl Delivery {
    pub(super) fn new(completion: Arc<Completion>, index: i32, timestamp: i64) -> Self {
        Self { completion, index, timestamp, waker_slot: None }
    }

    /// The record's topic and partition, known before it is written.
    pub fn partition(&self) -> (&str, i32) {
        (&self.completion.topic, self.completion.partition)
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let this = &mut *self;
            match this.completion.poll(cx, &mut this.waker_slot) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Outcome::Written { base_offset, append_time }) => {
                    return Poll::Ready(Ok(RecordMetadata {
                        topic: Arc::clone(&this.completion.topic),
                        partition: this.completion.partition,
                        offset: base_offset.map(|offset| offset + i64::from(this.index)),
                        timestamp: append_time.unwrap_or(this.timestamp),
                    }));
                }
                Poll::Ready(Outcome::Failed { error, records }) => {
                    let own = records.and_then(|records| records.get(&this.index).cloned());
                    return Poll::Ready(Err(own.unwrap_or(error)));
                }
                Poll::Ready(Outcome::Sifted { rejected, rest }) => {
                    match rejected.binary_search_by_key(&this.index, |(index, _)| *index) {
                        Ok(own) => return Poll::Ready(Err(rejected[own].1.clone())),
                        Err(earlier) => this.index -= earlier as i32,
                    }
                    this.completion = rest;
                    this.waker_slot = None;
                }
                Poll::Ready(Outcome::Split(parts)) => {
                    let after = parts.partition_point(|(first, _)| *first <= this.index);
                    let (first, part) = &parts[after.saturating_sub(1)];
                    this.index -= first;
                    this.completion = Arc::clone(part);
                    this.waker_slot = None;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use milena_protocol::ErrorCode;

    fn completion() -> Arc<Completion> {
        Arc::new(Completion::new("t".into(), 3))
    }

    fn written(base_offset: i64) -> Outcome {
        Outcome::Written { base_offset: Some(base_offset), append_time: None }
    }

    #[tokio::test]
    async fn each_record_of_a_batch_gets_its_own_offset() {
        let completion = completion();
        let waiting = [0, 1, 2].map(|index| {
            let delivery = Delivery::new(Arc::clone(&completion), index, 7);
            tokio::spawn(async move { delivery.await.unwrap().offset })
        });
        tokio::task::yield_now().await;
        completion.complete(written(10));
        completion.complete(written(99));
        for (index, waiting) in (0..).zip(waiting) {
            assert_eq!(waiting.await.unwrap(), Some(10 + index));
        }
    }

    #[tokio::test]
    async fn a_split_batch_is_followed_to_the_part_that_has_the_record() {
        let (whole, first, second) = (completion(), completion(), completion());
        let ended = tokio::spawn(Arc::clone(&whole).ended());
        whole.complete(Outcome::Split(Arc::new([(0, Arc::clone(&first)), (2, Arc::clone(&second))])));
        second.complete(written(50));
        assert_eq!(Delivery::new(Arc::clone(&whole), 2, 7).await.unwrap().offset, Some(50));
        assert_eq!(Delivery::new(Arc::clone(&whole), 4, 7).await.unwrap().offset, Some(52));
        assert!(!ended.is_finished());
        first.complete(written(20));
        assert_eq!(Delivery::new(whole, 1, 7).await.unwrap().offset, Some(21));
        ended.await.unwrap();
    }

    #[tokio::test]
    async fn a_record_error_overrides_the_batch_error() {
        let own = FxHashMap::from_iter([(1, Error::from(ErrorCode::INVALID_TIMESTAMP))]);
        let whole = completion();
        let error = Error::from(ErrorCode::INVALID_RECORD);
        whole.complete(Outcome::Failed { error, records: Some(Arc::new(own)) });
        let code = |error: Error| error.code().unwrap();
        let failed = [0, 1].map(|index| Delivery::new(Arc::clone(&whole), index, 0));
        let [first, second] = failed;
        assert_eq!(code(first.await.unwrap_err()), ErrorCode::INVALID_RECORD);
        assert_eq!(code(second.await.unwrap_err()), ErrorCode::INVALID_TIMESTAMP);
    }
}
