//! Recent rates and quantiles from cumulative values, without a timer.

use std::time::{Duration, Instant};

const MIN_LENGTH: Duration = Duration::from_secs(30);

/// Keeps two earlier scrapes of a cumulative value.
#[derive(Debug, Default)]
pub struct Window<T> {
    start: T,
    next: Option<(Instant, T)>,
}

impl<T: Clone> Window<T> {
    /// Returns the value at the start of the window. With frequent scrapes, that was 30 to 60 s ago. With rare ones, it was
    /// the previous scrape. The first window starts at the default value.
    pub fn advance(&mut self, now: Instant, current: &T) -> &T {
        if let Some((_, value)) = self.next.take_if(|(at, _)| now - *at >= MIN_LENGTH) {
            self.start = value;
        }
        self.next.get_or_insert_with(|| (now, current.clone()));
        &self.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_scraper_does_not_shorten_the_window() {
        let (mut window, start) = (Window::<u64>::default(), Instant::now());
        let starts = [5, 6, 35, 36, 64, 65, 500].map(|at| *window.advance(start + Duration::from_secs(at), &at));
        assert_eq!(starts, [0, 0, 5, 5, 5, 35, 65]);
    }
}
