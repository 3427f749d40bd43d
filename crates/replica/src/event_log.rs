//! The latest events of some kind, for tasks that look at them now and then.

use std::collections::VecDeque;

/// A task that has missed more than `MAX_EVENTS` visits all partitions instead.
pub(crate) struct EventLog<T, const MAX_EVENTS: usize> {
    latest: VecDeque<T>,
    /// The number of all events.
    count: usize,
}

impl<T, const MAX_EVENTS: usize> Default for EventLog<T, MAX_EVENTS> {
    fn default() -> Self {
        Self { latest: VecDeque::new(), count: 0 }
    }
}

impl<T, const MAX_EVENTS: usize> EventLog<T, MAX_EVENTS> {
    pub(crate) fn push(&mut self, event: T) {
        if self.latest.len() == MAX_EVENTS {
            self.latest.pop_front();
        }
        self.latest.push_back(event);
        self.count += 1;
    }

    /// The events since the last call with this counter, unless there were too many.
    pub(crate) fn since<'a>(
        &'a self,
        seen: &mut usize,
    ) -> Option<impl Iterator<Item = &'a T> + use<'a, T, MAX_EVENTS>> {
        let missed = self.count.checked_sub(std::mem::replace(seen, self.count))?;
        Some(self.latest.range(self.latest.len().checked_sub(missed)?..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_gets_each_event_once_or_learns_that_it_has_missed_some() {
        const MAX_EVENTS: usize = 10;
        let mut log = EventLog::<_, MAX_EVENTS>::default();
        let mut seen = 0;
        for (events, listed) in
            [(2, Some(2)), (0, Some(0)), (MAX_EVENTS, Some(MAX_EVENTS)), (MAX_EVENTS + 1, None), (1, Some(1))]
        {
            (0..events).for_each(|event| log.push(event));
            assert_eq!(log.since(&mut seen).map(Iterator::count), listed, "{events}");
        }
    }
}
