//! The settings of a fetcher, and the backoff that follows from them.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_memory::Part;
use milena_metadata::MetadataVersion;
use milena_rpc::TcpConnector;
use tokio::time::Instant;

/// The first backoff. Most failures mean that the leader applies a metadata change a moment later than this broker.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
/// A failure that a metadata change explains is logged only if it lasts this long.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// The settings that can't change while the broker runs.
pub(super) struct FetchSettings {
    pub max_wait: Duration,
    pub min_bytes: i32,
    pub partition_max_bytes: i32,
    pub response_max_bytes: i32,
    pub max_backoff: Duration,
    pub timeout: Duration,
    pub socket: TcpConnector,
}

impl FetchSettings {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        // Kafka's default of 64 KiB would turn off the kernel's tuning of the buffer.
        let receive_buffer = config.explicit_replica_socket_receive_buffer_bytes().and_then(|it| it.try_into().ok());
        Self {
            max_wait: config.replica_fetch_wait_max(),
            min_bytes: config.replica_fetch_min_bytes(),
            partition_max_bytes: config.replica_fetch_max_bytes(),
            response_max_bytes: config.replica_fetch_response_max_bytes(),
            max_backoff: config.replica_fetch_backoff().max(MIN_BACKOFF),
            timeout: config.replica_socket_timeout(),
            socket: TcpConnector { receive_buffer, ..TcpConnector::default() },
        }
    }
}

/// The size of the next response, which follows the time of the last one's sync. All topics of a fetcher wait for that
/// sync, so a small one would otherwise wait behind the bulk of a large one.
#[derive(Debug)]
pub(super) struct ResponseLimit {
    bytes: i32,
    /// `replica.fetch.response.max.bytes`.
    max_bytes: i32,
    memory: Part,
}

impl ResponseLimit {
    const MIN_BYTES: i32 = 1 << 20;
    const FAST_SYNC: Duration = Duration::from_millis(10);
    const SLOW_SYNC: Duration = Duration::from_millis(20);

    pub(super) fn new(max_bytes: i32, memory: Part) -> Self {
        Self { bytes: max_bytes, max_bytes, memory }
    }

    /// A response takes up to twice its size while its buffer grows. The leader sends one batch at any limit.
    pub(super) fn bytes(&self) -> i32 {
        self.bytes.min(i32::try_from(self.memory.bytes() / 2).unwrap_or(i32::MAX))
    }

    /// A follower that is behind delays no commit, and needs its full speed.
    pub(super) fn adjust(&mut self, sync_time: Duration, is_behind: bool) {
        let bytes = if is_behind {
            self.max_bytes
        } else if sync_time > Self::SLOW_SYNC {
            Self::MIN_BYTES.max(self.bytes / 2)
        } else if sync_time < Self::FAST_SYNC {
            self.bytes.saturating_mul(2)
        } else {
            self.bytes
        };
        self.bytes = bytes.min(self.max_bytes);
    }
}

/// The Fetch version that every broker of a cluster at this metadata version supports.
pub(super) fn fetch_version(metadata_version: MetadataVersion) -> i16 {
    match metadata_version.level() {
        27.. => 18,
        21.. => 17,
        19.. => 16,
        10.. => 15,
        9 => 14,
        _ => 13,
    }
}

/// The consecutive failures of a partition or a connection.
#[derive(Default)]
pub(super) struct Failures {
    count: u32,
    since: Option<Instant>,
    is_logged: bool,
}

impl Failures {
    /// Counts a failure. Returns the backoff, and whether to log the failure.
    pub(super) fn add(&mut self, is_transient: bool, max_backoff: Duration) -> (Duration, bool) {
        let doubled = MIN_BACKOFF.saturating_mul(2u32.saturating_pow(self.count));
        self.count = self.count.saturating_add(1);

        let has_lasted = self.since.get_or_insert_with(Instant::now).elapsed() >= QUIET_PERIOD;
        let should_log = !self.is_logged && (!is_transient || has_lasted);
        self.is_logged |= should_log;

        let backoff = if is_transient { doubled.min(max_backoff) } else { max_backoff };
        (backoff, should_log)
    }

    /// Notes a success. Returns whether a failure was logged since the previous one.
    pub(super) fn clear(&mut self) -> bool {
        std::mem::take(self).is_logged
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    const MAX: Duration = Duration::from_millis(30);

    #[tokio::test(start_paused = true)]
    async fn a_transient_failure_is_retried_soon_and_logged_once_if_it_lasts() {
        let mut failures = Failures::default();
        let first = [(); 4].map(|()| failures.add(true, MAX));
        assert_eq!(first, [5, 10, 20, 30].map(|ms| (Duration::from_millis(ms), false)));
        tokio::time::sleep(QUIET_PERIOD).await;
        assert_eq!([(); 2].map(|()| failures.add(true, MAX)), [(MAX, true), (MAX, false)]);
        assert_eq!([failures.clear(), failures.clear()], [true, false]);
        assert_eq!([(); 2].map(|()| failures.add(false, MAX)), [(MAX, true), (MAX, false)]);
    }

    #[test]
    fn the_response_limit_follows_the_time_of_the_syncs() {
        let mut limit = ResponseLimit::new(6 << 20, Budget::default().share(Use::Replication).divide());
        for (ms, is_behind, kib) in [
            (21, false, 3072),
            (15, false, 3072),
            (21, false, 1536),
            (900, false, 1024),
            (9, false, 2048),
            (900, true, 6144),
            (9, false, 6144),
        ] {
            limit.adjust(Duration::from_millis(ms), is_behind);
            assert_eq!(limit.bytes() >> 10, kib, "{ms} ms");
        }
    }

    #[test]
    fn the_responses_of_all_fetchers_fit_their_share_twice() {
        let budget = Budget::new(Some(128 << 20));
        let share = budget.share(Use::Replication);

        let limits = [(); 4].map(|()| ResponseLimit::new(10 << 20, share.divide()));

        assert_eq!(limits.iter().map(|limit| 2 * limit.bytes() as usize).sum::<usize>(), share.limit());
    }

    #[test]
    fn the_receive_buffer_is_left_to_the_kernel_unless_it_is_set() {
        let buffer = |bytes: Option<i32>| {
            let mut settings = milena_config::Settings::new();
            bytes.iter().for_each(|bytes| {
                settings.override_flag(&format!("replica.socket.receive.buffer.bytes={bytes}")).unwrap()
            });
            FetchSettings::new(&BrokerConfig::load(&settings).unwrap()).socket.receive_buffer
        };
        assert_eq!([None, Some(-1), Some(65536)].map(buffer), [None, None, Some(65536)]);
    }
}
