//! Expiry of transactional ids that have been idle for too long.

use super::state::{State, Transaction};
use super::{After, Timer, TransactionCx, Transactions, key};

impl Transactions {
    pub(super) fn schedule_expiry(cx: &mut TransactionCx<'_, '_>) {
        let interval = cx.settings().expiry_interval_ms;
        cx.set_timer(Timer::Expiry, interval.into());
    }

    /// Scans one page, and schedules the next page or the next scan.
    pub(super) fn expire(&mut self, cx: &mut TransactionCx<'_, '_>) {
        let kept_since = cx.now().wall_ms.saturating_sub(cx.settings().id_expiration_ms.into());
        let is_expired = |known: &Transaction| {
            let is_idle = known.pending.is_none() && !known.state.is_decided() && known.state != State::Ongoing;
            is_idle && known.updated_ms <= kept_since
        };

        let mut records = cx.records().without_sequences().splittable();
        let page = self.page(&self.expiry_from);
        for (id, _) in page.entries.into_iter().filter(|(_, known)| is_expired(known)) {
            records.remove(&key(id));
        }
        if !records.is_empty() {
            cx.write(records, After::Expired);
        }

        match page.next {
            Some(_) => cx.set_timer(Timer::Expiry, 0),
            None => Self::schedule_expiry(cx),
        }
        self.expiry_from = page.next.unwrap_or_default();
    }
}
