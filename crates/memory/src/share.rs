//! One share of the budget, and the leases of it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use tokio::sync::{Mutex, Notify};

use crate::uses::Use;

/// The memory for one [`Use`]. Clones share it.
#[derive(Debug, Clone)]
pub struct Share(Arc<Account>);

#[derive(Debug)]
struct Account {
    purpose: Use,
    limit: usize,
    used: AtomicUsize,
    parts: AtomicUsize,
    /// Held by the first of those who wait, so that they are served in order.
    turn: Mutex<()>,
    returned: Notify,
}

/// A share has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node's memory for {} ({} MiB) has no room for {wanted} bytes", purpose.name(), limit >> 20)]
pub struct Exhausted {
    purpose: Use,
    limit: usize,
    wanted: usize,
}

impl Exhausted {
    /// Whether the whole share is too small, so that trying again cannot help.
    pub fn is_permanent(&self) -> bool {
        self.wanted > self.limit
    }
}

impl Share {
    pub(crate) fn new(purpose: Use, limit: usize) -> Self {
        let (used, parts, turn, returned) = Default::default();
        Self(Arc::new(Account { purpose, limit, used, parts, turn, returned }))
    }

    /// What it is for.
    pub fn purpose(&self) -> Use {
        self.0.purpose
    }

    /// Its size in bytes.
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// The bytes of all its leases.
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// The bytes that are not leased.
    pub fn free(&self) -> usize {
        self.limit().saturating_sub(self.used())
    }

    /// A lease of nothing, which can grow.
    pub fn empty(&self) -> Lease {
        Lease { share: self.clone(), bytes: 0 }
    }

    /// Takes `bytes` now, also ahead of those who wait.
    ///
    /// # Errors
    /// If they are not free.
    pub fn try_take(&self, bytes: usize) -> Result<Lease, Exhausted> {
        let mut lease = self.empty();
        lease.try_resize(bytes).map(|()| lease)
    }

    /// Waits until `bytes` are free. The caller must hold no other lease of this share.
    ///
    /// # Errors
    /// If the whole share is too small.
    pub async fn take(&self, bytes: usize) -> Result<Lease, Exhausted> {
        if bytes > self.limit() {
            return Err(self.exhausted(bytes));
        }

        let _turn = self.0.turn.lock().await;
        loop {
            if let Ok(lease) = self.try_take(bytes) {
                return Ok(lease);
            }
            self.0.returned.notified().await;
        }
    }

    /// Blocks the thread until the whole share is free. The caller must hold no other lease of it.
    pub fn take_all(&self) -> Lease {
        struct Unpark(Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }

        // The thread may be inside a task, whose used-up turn would otherwise never be renewed.
        let mut taken = pin!(tokio::task::unconstrained(self.take(self.limit())));
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            match taken.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(lease) => return lease.expect("a share has room for its own size"),
                Poll::Pending => thread::park(),
            }
        }
    }

    /// Adds one to those who divide the share equally.
    pub fn divide(&self) -> Part {
        self.0.parts.fetch_add(1, SeqCst);
        Part(self.clone())
    }

    fn exhausted(&self, wanted: usize) -> Exhausted {
        Exhausted { purpose: self.purpose(), limit: self.limit(), wanted }
    }
}

/// A part of a [`Share`], which returns when this is dropped.
#[derive(Debug)]
#[must_use = "the memory returns when the lease is dropped"]
pub struct Lease {
    share: Share,
    bytes: usize,
}

impl Lease {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The share that it is a part of.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// Grows or shrinks to `bytes`.
    ///
    /// # Errors
    /// If the share has no room for the growth. The lease then keeps its size.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes <= self.bytes {
            self.resize(bytes);
            return Ok(());
        }

        let Account { used, limit, .. } = &*self.share.0;
        let grow = |used: usize| used.checked_add(bytes - self.bytes).filter(|sum| sum <= limit);
        used.fetch_update(SeqCst, SeqCst, grow).map_err(|_| self.share.exhausted(bytes))?;
        self.bytes = bytes;
        Ok(())
    }

    /// Grows or shrinks to `bytes`, also beyond the share. That is for memory which is already taken, such as stored
    /// state: nobody else gets any until enough has returned.
    pub fn resize(&mut self, bytes: usize) {
        let account = &self.share.0;
        if bytes > self.bytes {
            account.used.fetch_add(bytes - self.bytes, SeqCst);
        } else if bytes < self.bytes {
            account.used.fetch_sub(self.bytes - bytes, SeqCst);
            account.returned.notify_one();
        }
        self.bytes = bytes;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// An equal part of a [`Share`], for connections that must all make progress, and choose how much they ask for.
#[derive(Debug)]
pub struct Part(Share);

impl Part {
    /// Its present size, which shrinks when others join.
    pub fn bytes(&self) -> usize {
        self.0.limit() / self.0.0.parts.load(SeqCst)
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.0.0.parts.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use super::*;

    fn poll<F: Future>(future: Pin<&mut F>) -> Option<F::Output> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn leases_stay_within_their_share_unless_forced() {
        let share = Share::new(Use::Audit, 10);
        let mut lease = share.try_take(6).unwrap();

        assert!(!share.try_take(5).unwrap_err().is_permanent());
        assert!(lease.try_resize(11).unwrap_err().is_permanent());
        assert_eq!(share.used(), 6);

        lease.resize(12);
        assert!(share.try_take(1).is_err());
        assert!(lease.try_resize(11).is_ok());
        drop(lease);
        assert_eq!(share.free(), 10);
    }

    #[test]
    fn parts_are_equal() {
        let share = Share::new(Use::Mirrors, 12);
        let [first, second, third] = [(); 3].map(|()| share.divide());
        assert_eq!([first.bytes(), second.bytes()], [4, 4]);

        drop(third);
        assert_eq!(first.bytes(), 6);
    }

    #[test]
    fn those_who_wait_are_served_in_order() {
        let share = Share::new(Use::Audit, 10);
        let mut held = share.try_take(8).unwrap();
        let (mut large, mut small) = (pin!(share.take(9)), pin!(share.take(1)));
        assert!(poll(large.as_mut()).is_none() && poll(small.as_mut()).is_none());

        held.resize(2);
        assert!(poll(large.as_mut()).is_none() && poll(small.as_mut()).is_none());

        drop(held);
        let leases = [poll(large), poll(small)].map(|lease| lease.unwrap().unwrap());
        assert_eq!(leases.each_ref().map(Lease::bytes), [9, 1]);
        assert!(poll(pin!(share.take(11))).unwrap().is_err());
    }
}
