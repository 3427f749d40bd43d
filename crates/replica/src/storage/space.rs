//! Watches the free space of all log directories, and reports it.

use std::path::PathBuf;
use std::time::Duration;

use milena_metrics::{Collector, Exposition, Labels};
use milena_protocol::Uuid;

use super::Storage;
use super::growth::time_left;
use crate::directory::{Directory, FreeSpace};
use crate::floor::PREPARATION_FLOORS;
use crate::replicas::Replicas;
use crate::reserve::Reserve;

/// The space of one log directory.
#[derive(Debug, Clone)]
pub struct SpaceReport {
    /// The absolute path.
    pub path: PathBuf,
    /// The directory id.
    pub id: Uuid,
    /// The state of its volume.
    pub space: FreeSpace,
    /// Whether producers are rejected.
    pub is_full: bool,
    /// The time until the logs on its volume reach the floor; `None` unless they keep growing.
    pub time_left: Option<Duration>,
    /// The topics that grow fastest, with their bytes per hour.
    pub growing: Vec<(String, i64)>,
}

impl Storage {
    /// Applies `milena.log.min.free.bytes`.
    pub fn set_min_free_bytes(&self, bytes: i64) {
        self.health.volumes.set_min_free_bytes(bytes);
        for directory in &self.directories {
            directory.expire_free_space();
        }
    }

    /// Returns when appends need a [refresh](Self::refresh_space) before its time. For one caller.
    pub(crate) async fn space_is_low(&self) {
        self.health.volumes.is_low.notified().await;
    }

    /// Reads the free space, releases the space that is reserved ahead where it is low, and ends the waits of removed
    /// replicas.
    pub(crate) fn refresh_space(&self, replicas: &Replicas) {
        for directory in self.online() {
            let _call = directory.calls.begin();
            if directory.measure().is_some_and(|it| it.is_below(PREPARATION_FLOORS)) && directory.take_prepared() {
                for partition in replicas.topics().partitions().filter(|it| it.directory().index == directory.index) {
                    let released = partition.log_mut().release_reserved();
                    if let Err(error) = released {
                        partition.note_error(&error);
                    }
                }
                directory.measure();
            }
            self.sample_growth(directory, replicas);
        }

        let is_hosted = |(topic, index)| replicas.topics().by_id(topic).is_some_and(|it| it.partition(index).is_some());
        self.conditions().retain_waits(is_hosted);
    }

    /// Adjusts the reserve file of each directory, also of the metadata log's.
    pub(crate) fn adjust_reserves(&self) {
        for files in self.online().map(|directory| &directory.files).chain(&self.metadata) {
            Reserve::new(&self.env, files.path()).adjust(self.health.volumes.min_free_bytes());
        }
    }

    fn sample_growth(&self, directory: &Directory, replicas: &Replicas) {
        let now = self.env.monotonic();
        let is_due = |space: &FreeSpace| self.growth.lock().entry(directory.index).or_default().is_due(now, *space);
        let Some(space) = directory.last_free_space().filter(is_due) else { return };

        // Measuring may wait for a log and reports must not, so it runs without the lock on `growth`.
        let mut logs = std::mem::take(&mut self.growth.lock().entry(directory.index).or_default().logs);
        let sizes = logs.measure(directory.index, replicas);

        let mut growth = self.growth.lock();
        let growth = growth.entry(directory.index).or_default();
        growth.logs = logs;
        growth.record(now, space.free, sizes, directory.is_full());
    }

    /// The last estimate for each online directory. It waits for no disk.
    pub fn space_reports(&self) -> Vec<SpaceReport> {
        let growth = self.growth.lock();
        let all =
            Vec::from_iter(self.online().filter_map(|it| Some((it, it.last_free_space()?, growth.get(&it.index)?))));

        let reports = all.iter().map(|&(directory, space, growth)| {
            // Directories on one device fill it together.
            let on_volume = all.iter().filter(|(_, other, _)| other.device == space.device);
            SpaceReport {
                path: directory.absolute_path(),
                id: directory.id,
                space,
                is_full: directory.is_full(),
                time_left: time_left(space, on_volume.map(|(.., growth)| growth.bytes_per_hour).sum()),
                growing: growth.fastest.clone(),
            }
        });
        reports.collect()
    }
}

impl Collector for Storage {
    fn collect(&self, out: &mut Exposition) {
        for directory in self.online() {
            let labels = Labels::new("logDirectory", directory.absolute_path().display());
            let (size, used) = self.flusher.journal(directory).map_or((0, 0), |journal| journal.bytes());
            out.gauge("milena_log_journal_size_bytes", "The size of the journal's files.").sample(&labels, size);
            out.gauge("milena_log_journal_used_bytes", "The part that waits for a flush.").sample(&labels, used);
        }

        for report in self.space_reports() {
            let labels = || Labels::new("logDirectory", report.path.display());
            out.gauge("milena_log_directory_floor_bytes", "The free space that producers must leave.")
                .sample(&labels(), report.space.floor);
            out.gauge("milena_log_directory_full", "1 while it rejects producers.")
                .sample(&labels(), u64::from(report.is_full));

            let mut left = out.gauge(
                "milena_log_directory_time_left_seconds",
                "Time until the minimum free space is reached, while its logs grow.",
            );
            if let Some(time) = report.time_left {
                left.sample(&labels(), time.as_secs());
            }

            let mut growth = out.gauge("milena_log_directory_growth_bytes", "Hourly growth of the fastest topics.");
            for (topic, rate) in &report.growing {
                growth.sample(&labels().with("topic", topic), *rate);
            }
        }
    }
}
