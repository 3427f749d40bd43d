//! Tracks sent records until they are acknowledged or fail.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use milena_client::{Delivery, Error, Producer, RecordMetadata};

/// The result of sending a record.
pub type Outcome = Result<RecordMetadata, Error>;

/// The in-flight records of one topic, each with a context value from the caller. Records of a partition complete in
/// order, so only the oldest of each partition is polled.
#[derive(Debug)]
pub struct Deliveries<T> {
    partitions: RefCell<Vec<VecDeque<(Delivery, T)>>>,
    /// Records were added since the last poll, and have no waker registered yet.
    has_new: Cell<bool>,
}

impl<T> Default for Deliveries<T> {
    fn default() -> Self {
        Self { partitions: RefCell::default(), has_new: Cell::new(false) }
    }
}

impl<T> Deliveries<T> {
    /// Tracks a record. `context` is passed back with its outcome.
    pub fn add(&self, delivery: Delivery, context: T) {
        let partition = usize::try_from(delivery.partition().1).expect("a sent record has a non-negative partition");
        let mut partitions = self.partitions.borrow_mut();
        if partitions.len() <= partition {
            partitions.resize_with(partition + 1, VecDeque::new);
        }
        partitions[partition].push_back((delivery, context));
        self.has_new.set(true);
    }

    /// Runs `work`, which sends records, and passes each outcome to `on_delivery` in the meantime.
    pub async fn during<R>(&self, work: impl Future<Output = R>, on_delivery: &mut impl FnMut(T, Outcome)) -> R {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _ = self.poll(cx, on_delivery);
            let done = work.as_mut().poll(cx);
            if self.has_new.take() {
                cx.waker().wake_by_ref();
            }
            done
        })
        .await
    }

    /// Flushes the producer and passes all remaining outcomes to `on_delivery`.
    pub async fn flush(&self, producer: &Producer, on_delivery: &mut impl FnMut(T, Outcome)) {
        self.during(producer.flush(), on_delivery).await;
        poll_fn(|cx| self.poll(cx, on_delivery)).await;
    }

    /// The context values of the records in flight.
    pub fn in_flight(&self) -> Vec<T>
    where
        T: Copy,
    {
        self.partitions.borrow().iter().flatten().map(|(_, context)| *context).collect()
    }

    /// Passes completed records to `on_delivery`. Ready when none is in flight.
    fn poll(&self, cx: &mut Context<'_>, on_delivery: &mut impl FnMut(T, Outcome)) -> Poll<()> {
        let mut all = Poll::Ready(());
        for waiting in self.partitions.borrow_mut().iter_mut() {
            while let Some((delivery, _)) = waiting.front_mut() {
                let Poll::Ready(outcome) = Pin::new(delivery).poll(cx) else {
                    all = Poll::Pending;
                    break;
                };
                if let Some((_, context)) = waiting.pop_front() {
                    on_delivery(context, outcome);
                }
            }
        }
        all
    }
}
