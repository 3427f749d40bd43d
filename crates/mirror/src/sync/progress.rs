//! Decides when a reading of the source's group offsets may be committed, and what is complete then.
//!
//! A reading has the end offsets that the source had after the group offsets were read. It waits until the local last
//! stable offsets have reached them. Otherwise a job's input offset could arrive before its output, and a failover would
//! lose that output.

mod rules;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_config::mirror::State;
use milena_protocol::{ErrorCode, Uuid};

use self::rules::{Advance, Committed, Copying, Goal, Step};
use super::local::{Log, Logs};
use super::source::{End, Ends};
use super::view::{ByTopic, LocalTopic, View};
use crate::status::TopicSync;

/// The highest offset that may be committed, by partition. `None` leaves the partition out.
pub(super) type Limits = ByTopic<Vec<Option<i64>>>;

#[derive(Default)]
pub(super) struct Progress {
    topics: ByTopic<TopicProgress>,
    complete_as_of_ms: Option<i64>,
}

#[derive(Default)]
struct TopicProgress {
    id: Uuid,
    /// `None` unless it is copied.
    state: Option<State>,
    /// The latest ones.
    ends: Rc<Ends>,
    growing: Vec<i32>,
    /// The ends that a `copying` topic is to reach next, and since when.
    goal: Option<(Rc<Ends>, Duration)>,
    is_awaited: bool,
    complete_as_of_ms: Option<i64>,
    quiet_since_ms: Option<i64>,
}

pub(super) struct Reading {
    pub started_ms: i64,
    topics: ByTopic<ReadTopic>,
    /// A selected topic that could not be created.
    missing: Option<Arc<str>>,
}

struct ReadTopic {
    id: Uuid,
    was_following: bool,
    ends: Rc<Ends>,
}

/// Why a partition or topic lacks the records of a reading.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{0}-{1} has not reached offset {2}")]
    Behind(Arc<str>, i32, i64),
    #[error("{0}-{1} has an open transaction at offset {2}")]
    InTransaction(Arc<str>, i32, i64),
    #[error("{0}-{1} has no leader here that reads the source")]
    NotCopied(Arc<str>, i32),
    #[error("the source gives no end offset for {0}-{1}: {2}")]
    UnknownEnd(Arc<str>, i32, ErrorCode),
    #[error("{0} has changed since the last reading")]
    Changed(Arc<str>),
}

impl Obstacle {
    /// Whether the same reading can still be committed.
    pub(super) fn is_temporary(&self) -> bool {
        !matches!(self, Self::UnknownEnd(..) | Self::Changed(_))
    }
}

/// Where the committed offsets are older than their reading.
#[derive(Default)]
pub(super) struct Delays {
    /// Why the offsets of any topic may be.
    pub of_all: Option<String>,
    /// The time up to which a topic's offsets are complete, if any.
    pub topics: ByTopic<Option<i64>>,
    /// The oldest of those times, with its cause.
    pub oldest: Option<(Option<i64>, String)>,
}

impl Delays {
    pub(super) fn add(&mut self, topic: &Arc<str>, as_of_ms: Option<i64>, cause: impl FnOnce() -> String) {
        self.topics.entry(Arc::clone(topic)).and_modify(|it| *it = as_of_ms.min(*it)).or_insert(as_of_ms);
        if self.oldest.as_ref().is_none_or(|(oldest, _)| as_of_ms < *oldest) {
            self.oldest = Some((as_of_ms, cause()));
        }
    }
}

impl Progress {
    /// Takes the source's latest end offsets, which have an entry for each topic of the view.
    pub(super) fn observe(&mut self, view: &View, ends: &ByTopic<Ends>) {
        self.topics.retain(|name, _| view.contains_key(name));
        for (local, ends) in view.values().zip(ends.values()) {
            let topic = self.topics.entry(Arc::clone(&local.name)).or_default();
            if !topic.describes(local) {
                *topic = TopicProgress { id: local.id, ..Default::default() };
            }
            topic.state = Some(local.state).filter(|state| state.is_mirrored());
            topic.is_awaited |= local.state == State::Following;
            topic.growing = pairs(&topic.ends, ends).filter(|(_, old, new)| old != new).map(|it| it.0).collect();
            if *topic.ends != *ends {
                topic.ends = Rc::new(ends.clone());
                topic.quiet_since_ms = None;
            }
        }
    }

    /// A reading with the latest end offsets.
    pub(super) fn reading(&self, started_ms: i64, missing: Option<Arc<str>>) -> Reading {
        let topics = self.topics.iter().filter_map(|(name, it)| {
            let was_following = it.state? == State::Following;
            Some((Arc::clone(name), ReadTopic { id: it.id, was_following, ends: Rc::clone(&it.ends) }))
        });
        Reading { started_ms, topics: topics.collect(), missing }
    }

    /// Whether a reading may be committed. `logs` has an entry for each copied topic of the view.
    pub(super) fn check(&self, reading: &Reading, view: &View, logs: &Logs) -> Result<Limits, Obstacle> {
        let mut limits = Vec::new();
        for (name, read) in &reading.topics {
            let is_same = |it: &&LocalTopic| {
                it.id == read.id && (it.state == State::Following || it.state == State::Copying && !read.was_following)
            };
            let changed = || Obstacle::Changed(Arc::clone(name));
            let (local, topic) = view.get(name).filter(is_same).zip(self.topics.get(name)).ok_or_else(changed)?;
            // The source has lost records, which will never arrive.
            if pairs(&read.ends, &topic.ends).any(|(_, old, new)| new < old) {
                return Err(changed());
            }
            let logs = &logs[name];
            if topic.is_awaited {
                has_records(local, &read.ends, logs)?;
            }
            let of_topic = (0..).zip(logs).zip(&*read.ends).map(|((index, log), end)| {
                log.filter(|it| it.is_current && end.is_ok() && !local.halted.contains(&index))
                    .map(|it| it.last_stable_offset)
            });
            limits.push((Arc::clone(name), of_topic.collect()));
        }
        Ok(limits.into_iter().collect())
    }

    /// Notes the commit of a reading that was checked with these logs. Returns why the mirror is not complete.
    pub(super) fn committed(&mut self, reading: &Reading, view: &View, logs: &Logs, delays: &Delays) -> Option<String> {
        if delays.of_all.is_some() {
            return delays.of_all.clone();
        }

        let mut cause = reading.missing.as_ref().map(|name| format!("{name} is not created yet"));
        for (name, read) in &reading.topics {
            let local = &view[name];
            let obstacle = has_records(local, &read.ends, &logs[name]).err();
            if let Some(obstacle) = &obstacle {
                cause.get_or_insert_with(|| obstacle.to_string());
            }

            let Some(topic) = self.topics.get_mut(name) else { continue };
            let facts = Committed {
                has_records: obstacle.is_none(),
                has_halted: !local.halted.is_empty(),
                delay: delays.topics.get(name).copied(),
                has_moved: topic.ends != read.ends,
                is_in_transaction: in_transaction(&read.ends).next().is_some(),
            };
            topic.advance(facts.advance(), reading.started_ms);
        }
        if cause.is_some() {
            return cause;
        }

        // All records are there, so the mirror is complete as of its oldest offsets. That time never goes back.
        match &delays.oldest {
            Some((as_of_ms, delay)) if *as_of_ms <= self.complete_as_of_ms => return Some(delay.clone()),
            Some((as_of_ms, _)) => self.complete_as_of_ms = *as_of_ms,
            None => self.complete_as_of_ms = Some(reading.started_ms),
        }
        None
    }

    /// The `copying` topics that have the records of every reading that has not waited for them.
    pub(super) fn caught_up(&mut self, view: &View, logs: &Logs, now: Duration) -> Vec<Arc<str>> {
        let mut names = Vec::new();
        for (name, local) in view.iter().filter(|(_, it)| it.state == State::Copying && it.halted.is_empty()) {
            let Some(topic) = self.topics.get_mut(name).filter(|it| it.describes(local)) else { continue };
            let goal = match &topic.goal {
                None => Goal::Unset,
                Some((ends, since)) if has_reached(ends, &logs[name]) => Goal::ReachedAfter(now - *since),
                Some(_) => Goal::Ahead,
            };
            let facts = Copying {
                has_reached_latest: has_reached(&topic.ends, &logs[name]),
                goal,
                is_awaited: topic.is_awaited,
                are_ends_known: topic.ends.iter().all(Result::is_ok),
            };

            let step = facts.step();
            topic.is_awaited |= matches!(step, Step::NextGoalAwaited | Step::CaughtUp);
            match step {
                Step::Wait => {}
                Step::NextGoal | Step::NextGoalAwaited => topic.goal = Some((Rc::clone(&topic.ends), now)),
                Step::CaughtUp => names.push(Arc::clone(name)),
            }
        }
        names
    }

    pub(super) fn complete_as_of_ms(&self) -> Option<i64> {
        self.complete_as_of_ms
    }

    pub(super) fn describe(&self, local: &LocalTopic) -> TopicSync {
        let Some(topic) = self.topics.get(&local.name).filter(|it| it.describes(local)) else {
            return TopicSync::default();
        };
        TopicSync {
            complete_as_of_ms: topic.complete_as_of_ms,
            quiet_since_ms: topic.quiet_since_ms.filter(|_| local.halted.is_empty()),
            growing: topic.growing.clone(),
            in_transaction: in_transaction(&topic.ends).collect(),
            ..Default::default()
        }
    }
}

impl TopicProgress {
    /// False once the topic was created again or has rejoined.
    fn describes(&self, local: &LocalTopic) -> bool {
        self.id == local.id && (local.state != State::Copying || self.state == Some(State::Copying))
    }

    fn advance(&mut self, advance: Advance, reading_ms: i64) {
        let (complete_as_of_ms, quiet_since_ms) = match advance {
            Advance::None => return,
            Advance::Delayed(as_of_ms) => (as_of_ms.or(self.complete_as_of_ms), None),
            Advance::Complete => (Some(reading_ms), None),
            Advance::Quiet => (Some(reading_ms), self.quiet_since_ms.or(Some(reading_ms))),
        };
        self.complete_as_of_ms = complete_as_of_ms;
        self.quiet_since_ms = quiet_since_ms;
    }
}

/// Whether each partition has a leader that reads the source, and a high watermark of at least its end offset.
fn has_reached(ends: &Ends, logs: &[Option<Log>]) -> bool {
    ends.len() <= logs.len()
        && ends.iter().zip(logs).all(|pair| match pair {
            (Ok(End { offset, .. }), Some(log)) => log.is_current && log.high_watermark >= *offset,
            _ => false,
        })
}

/// Whether a `read_committed` consumer can read up to `ends` in all partitions that have not halted.
fn has_records(topic: &LocalTopic, ends: &Ends, logs: &[Option<Log>]) -> Result<(), Obstacle> {
    let name = || Arc::clone(&topic.name);
    for (index, end) in (0..).zip(ends).filter(|(index, _)| !topic.halted.contains(index)) {
        let end = end.map_err(|code| Obstacle::UnknownEnd(name(), index, code))?.offset;
        match logs.get(index as usize).copied().flatten().filter(|log| log.is_current) {
            None => return Err(Obstacle::NotCopied(name(), index)),
            Some(log) if log.high_watermark < end => return Err(Obstacle::Behind(name(), index, end)),
            Some(log) if log.last_stable_offset < end => {
                return Err(Obstacle::InTransaction(name(), index, log.last_stable_offset));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// The partitions with an offset in both.
fn pairs<'a>(old: &'a Ends, new: &'a Ends) -> impl Iterator<Item = (i32, i64, i64)> + 'a {
    (0..).zip(old).zip(new).filter_map(|((index, old), new)| Some((index, old.ok()?.offset, new.ok()?.offset)))
}

fn in_transaction(ends: &Ends) -> impl Iterator<Item = i32> {
    (0..).zip(ends).filter(|(_, end)| end.is_ok_and(|end| end.is_in_transaction)).map(|(index, _)| index)
}
