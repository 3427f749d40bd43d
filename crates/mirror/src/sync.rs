//! Copies everything but records, on one broker for each mirror. All state is in the two clusters, so the task can move
//! at any time.
//!
//! | module | contents |
//! |---|---|
//! | `source`, `local` | the requests to each cluster |
//! | `view`, `offsets` | the mirror's local topics; the offsets of a group |
//! | `topics`, `configs`, `acls`, `groups`, `group_configs` | copying each of them |
//! | `emptied` | the halt of all that a source without its state would remove |
//! | `progress` | when a reading of the group offsets may be committed, and what is complete then |
//! | `promotion`, `stranded` | ending a promotion; what the source has taken since |
//! | `notices` | what is not copied, and why |

mod acls;
mod configs;
mod emptied;
mod group_configs;
mod groups;
mod local;
mod local_allows;
mod notices;
mod offsets;
mod progress;
mod promotion;
mod source;
mod stranded;
mod topics;
mod view;

use std::time::Duration;

use milena_config::mirror::{Mirror, State};
use tokio::time::{Instant, sleep};

use self::emptied::Undecided;
use self::groups::Pass;
use self::local::Target;
use self::notices::{Kind, Notices};
use self::progress::{Progress, Reading};
use self::source::{Ends, GroupReading, Source};
use self::view::ByTopic;
use crate::context::Context;
use crate::status::{SyncState, TopicSync};

const MIN_PAUSE: Duration = Duration::from_secs(1);
/// For each partition, offset or ACL that a round has read: over a hundred times the CPU time that it takes.
const PAUSE_PER_ITEM: Duration = Duration::from_micros(400);
/// Bounds the age of the group offsets, also if a large source then costs more.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Limit on the pause that a slow round causes, which may have waited for a timeout.
const MAX_REST: Duration = Duration::from_secs(3);
/// The time for the records of a new reading to arrive. Later ones wait for the next round.
const ARRIVAL_WAIT: Duration = Duration::from_millis(200);

/// Runs until it is dropped.
pub(crate) async fn run(context: &Context) {
    let target = Target::new(context);
    let notices = Notices::default();
    let rounds = Rounds { context, target: &target, notices: &notices, memory: Memory::default() };
    tokio::join!(biased; promotion::run(&target), Box::pin(rounds.run()));
}

struct Rounds<'a> {
    context: &'a Context,
    target: &'a Target<'a>,
    notices: &'a Notices,
    memory: Memory,
}

/// What a round leaves for the next one.
#[derive(Default)]
struct Memory {
    configs: configs::Rotation,
    acls: acls::Copier,
    groups: groups::Copier,
    group_configs: group_configs::Copier,
    stranded: stranded::Counter,
    progress: Progress,
    ends: ByTopic<Ends>,
    /// It waits for its records. A newer one would never be reached by a mirror that lags.
    pending: Option<(Reading, GroupReading)>,
    held_back_by: String,
}

impl Rounds<'_> {
    async fn run(mut self) {
        self.publish();
        loop {
            let started = Instant::now();
            let mut items = 0;
            let mirror = self.context.mirror();
            self.memory.groups.recall(self.target).await;
            if mirror.is_paused {
                self.memory.pending = None;
                self.memory.held_back_by = "the mirror is paused".to_owned();
            } else {
                match self.round(&mirror).await {
                    Ok(count) => items = count,
                    Err(error) => self.memory.held_back_by = error.to_string(),
                }
            }
            self.publish();
            self.memory.groups.renew(self.target).await;
            sleep(pause(items.max(self.target.view().len()), started.elapsed())).await;
        }
    }

    /// Returns the number of items that it has read.
    async fn round(&mut self, mirror: &Mirror) -> Result<usize, Undecided> {
        let Self { context, target, notices, .. } = *self;
        if self.memory.pending.is_some() {
            self.advance().await;
        }
        let started_ms = context.host.env.now_ms();
        let source = Source::new(context)?;
        let copies = !mirror.is_promoted || target.view().values().any(|topic| topic.state.is_mirrored());
        // In this order, the topics and their ends cover all that a job has written before it committed its offsets.
        let groups = match self.memory.pending {
            None if copies => Some(source.groups(&mirror.groups, self.memory.groups.known()).await?),
            _ => None,
        };
        // The halt is stored before any new topic of an emptied source is copied.
        let (cluster, is_emptied) = emptied::check(&source, target).await?;
        let missing = topics::copy(mirror, &source, &cluster, target, notices).await;
        let view = target.view();
        let ends = source.ends(&cluster, &view).await;
        let mut items = cluster.items();
        self.memory.progress.observe(&view, &ends);
        let is_fresh = groups.is_some();
        if let Some(mut groups) = groups {
            items += groups.items();
            groups.is_emptied = is_emptied;
            self.memory.group_configs.listed = groups.ids();
            groups.narrow(&cluster, &view);
            groups.advance_drained(&self.memory.ends, &ends);
            self.memory.pending = Some((self.memory.progress.reading(started_ms, missing), groups));
        }
        self.memory.group_configs.copy(&source, target, notices).await;
        self.advance().await;
        if is_fresh && self.memory.pending.is_some() {
            sleep(ARRIVAL_WAIT).await;
            self.advance().await;
        }
        self.memory.configs.copy(mirror, &source, &cluster, target, notices).await;
        self.memory.acls.copy(mirror, &source, target, notices).await;
        self.memory.stranded.count(&source, target, &view, &ends).await;
        self.memory.ends = ends;
        Ok(items + self.memory.acls.count())
    }

    /// Commits the pending reading if its records are here, and marks the topics that have caught up.
    async fn advance(&mut self) {
        let Self { context, target, notices, .. } = *self;
        let Memory { progress, pending, groups, held_back_by, .. } = &mut self.memory;
        let view = target.view();
        let logs = target.logs(&view, State::is_mirrored).await;
        if let Some((reading, offsets)) = pending.take() {
            match progress.check(&reading, &view, &logs) {
                Ok(limits) => {
                    let delays = groups
                        .copy(
                            &Pass { target, view: &view, limits: &limits, started_ms: reading.started_ms },
                            &offsets,
                            notices,
                        )
                        .await;
                    *held_back_by = progress.committed(&reading, &view, &logs, &delays).unwrap_or_default();
                }
                Err(obstacle) => {
                    *held_back_by = obstacle.to_string();
                    *pending = obstacle.is_temporary().then_some((reading, offsets));
                }
            }
        }
        let caught_up = progress.caught_up(&view, &logs, context.host.env.monotonic());
        let changes = caught_up.iter().map(|name| view[name].change_to(State::Following)).collect();
        for (name, error) in target.change(changes).await {
            notices.add(Kind::TopicFailed, &name, format_args!("it has caught up, but its state stays: {error}"));
        }
        self.publish();
    }

    fn publish(&self) {
        let view = self.target.view();
        let Memory { progress, stranded, groups, acls, held_back_by, .. } = &self.memory;
        let is_over = !view.is_empty() && !view.values().any(|topic| topic.state.is_mirrored());
        let cause = self.target.denial(&view).or_else(|| (!is_over).then(|| notices::clipped(held_back_by)));
        let topics = view.values().map(|topic| TopicSync {
            name: topic.name.to_string(),
            stranded_offsets: stranded.of(topic),
            ..progress.describe(topic)
        });
        let status = SyncState {
            complete_as_of_ms: progress.complete_as_of_ms(),
            held_back_by: cause,
            groups: groups.known().len(),
            acls: acls.count(),
            notices: self.notices.report(),
            topics: topics.collect(),
        };
        *self.context.status.sync.lock() = Some(status);
    }
}

/// The time until the next round, such that rounds take a fifth of the time at most.
fn pause(items: usize, elapsed: Duration) -> Duration {
    let by_size = PAUSE_PER_ITEM.saturating_mul(items.try_into().unwrap_or(u32::MAX));
    by_size.max((elapsed * 4).min(MAX_REST)).clamp(MIN_PAUSE, MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_slow_rounds_are_rarer() {
        let cases = [(0, 0, 1_000), (0, 500, 2_000), (0, 60_000, 3_000), (10_000, 50, 4_000), (usize::MAX, 0, 10_000)];
        for (items, elapsed_ms, pause_ms) in cases {
            assert_eq!(pause(items, Duration::from_millis(elapsed_ms)).as_millis(), pause_ms, "{items}, {elapsed_ms}");
        }
    }
}
