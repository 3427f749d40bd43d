//! Regex subscriptions. The coordinator resolves each expression to topic names and stores the result in a record.
//!
//! A heartbeat starts a [`Resolution`], which matches a bounded number of names in each turn, so that the partition's
//! other groups never wait long. After a change of topics it first matches only the changed names, and ends there
//! unless one of them matches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use milena_acl::Caller;
use milena_re2::Expression;

use super::{Change, ConsumerGroup, GroupWriter, Metadata, Resolved, Subscriptions};
use crate::group::{After, GroupCx, Groups, Timer, events};

/// Minimum interval between resolutions, ms.
const MIN_INTERVAL_MS: i64 = 10_000;
/// The [steps](Expression::steps) of one turn, which take a few milliseconds at most. A turn matches at least one name.
const TURN_STEPS: usize = 1 << 19;
/// The steps that listing and authorizing a name count as.
const NAME_STEPS: usize = 128;
/// The steps that compiling counts as, for each byte of an expression and for each step of matching an empty name.
const COMPILE_STEPS: usize = 32;

/// Validates an expression.
///
/// # Errors
/// The error message for the client.
pub(super) fn check(expression: &str) -> Result<(), String> {
    Expression::new(expression)
        .map(drop)
        .map_err(|error| format!("SubscribedTopicRegex `{expression}` is not a valid regular expression: {error}."))
}

/// The progress of matching a group's expressions, one after the other.
#[derive(Debug)]
pub(super) struct Resolution {
    /// The client whose permissions apply.
    caller: Caller,
    /// The metadata version at the start. Later turns may see newer topics, whose names the next resolution checks.
    version: i64,
    /// If set, only these names are matched, to find out whether the stored topics are still valid.
    changed: Option<BTreeSet<Arc<str>>>,
    /// The matching topics of each expression that was begun.
    found: BTreeMap<String, BTreeSet<String>>,
    /// The last expression of `found` and the last name that it has examined, unless it has examined all.
    unfinished: Option<(Expression, Arc<str>)>,
}

impl Resolution {
    /// Takes a turn, and returns whether the resolution is complete.
    fn advance(&mut self, subscriptions: &Subscriptions, metadata: &dyn Metadata) -> bool {
        let mut steps = TURN_STEPS;
        while steps > 0 {
            if self.unfinished.is_none() {
                let last = self.found.last_key_value().map_or("", |(expression, _)| expression);
                let Some(next) = subscriptions.expressions_after(last).next() else { return true };
                self.found.insert(next.clone(), BTreeSet::new());

                // Expressions are validated on arrival, but one stored by another release may not compile. It matches
                // nothing.
                let Ok(expression) = Expression::new(next) else {
                    tracing::warn!(expression = ?next, "a group's stored regular expression is invalid, and matches no topic");
                    continue;
                };
                steps = steps.saturating_sub(COMPILE_STEPS * (next.len() + expression.steps("")));
                self.unfinished = Some((expression, Arc::default()));
            }

            let has_matched = self.match_names(&mut steps, metadata);
            if has_matched && self.changed.is_some() {
                // The stored topics may be outdated, so start again with all names.
                self.changed = None;
                self.found.clear();
                self.unfinished = None;
            }
        }
        false
    }

    /// Continues with the last expression of `found` until the names or the steps run out. Returns whether a name matched.
    fn match_names(&mut self, steps: &mut usize, metadata: &dyn Metadata) -> bool {
        let (expression, after) = self.unfinished.take().expect("the caller has begun an expression");
        let topics = self.found.values_mut().next_back().expect("a begun expression has an entry");

        let names = match &self.changed {
            Some(changed) => Box::new(changed.range::<str, _>((Bound::Excluded(&*after), Bound::Unbounded)).cloned()),
            None => metadata.names_after(&after),
        };
        let mut has_matched = false;
        for name in names {
            if expression.matches(&name) {
                has_matched = true;
                if self.caller.may_describe_topic(&name) {
                    topics.insert(name.to_string());
                }
            }

            *steps = steps.saturating_sub(NAME_STEPS + expression.steps(&name));
            if *steps == 0 {
                self.unfinished = Some((expression, name));
                break;
            }
        }
        has_matched
    }
}

impl ConsumerGroup {
    /// Whether a resolution must start after a change of the members, because the expressions or the cluster metadata
    /// have changed, or the ACLs may have.
    pub(super) fn is_resolution_due(&self, change: Change<'_>, metadata: &dyn Metadata, now_ms: i64) -> bool {
        let expressions = self.subscriptions.expression_count(change);
        if expressions == 0 || self.resolution.is_some() {
            return false;
        }
        let Some(last) = self.last_resolved() else { return true };

        // The minimum interval does not apply if the clock was set back.
        if (last.timestamp..=last.timestamp.saturating_add(MIN_INTERVAL_MS)).contains(&now_ms) {
            return false;
        }
        expressions != self.subscriptions.resolved().len()
            || last.has_expired(metadata, now_ms)
            || last.version < metadata.version()
    }

    /// All expressions are resolved together, so any of them has the time and the version of the last resolution.
    fn last_resolved(&self) -> Option<&Resolved> {
        self.subscriptions.resolved().values().next()
    }

    /// The topics that have changed since the last resolution. `None` if matching these is not enough.
    fn changed_topics(&self, metadata: &dyn Metadata, now_ms: i64) -> Option<BTreeSet<Arc<str>>> {
        let last = self.last_resolved().filter(|last| !last.has_expired(metadata, now_ms))?;
        if !self.subscriptions.expressions_after("").eq(self.subscriptions.resolved().keys()) {
            return None;
        }
        Some(metadata.changed_since(last.version)?.into_iter().collect())
    }

    /// Writes the result of matching all names, and bumps the group epoch if the matching topics changed.
    fn write_resolved(&self, id: &str, resolution: Resolution, cx: &mut GroupCx<'_, '_>) {
        let Resolution { found, version, .. } = resolution;
        let timestamp = cx.now().wall_ms;
        // An expression may have lost its members since its turn.
        let found = found.into_iter().filter(|(expression, _)| self.subscriptions.has_expression(expression));
        let resolved = found
            .map(|(expression, topics)| (expression, Resolved { topics, version, timestamp }))
            .collect::<BTreeMap<_, _>>();

        let mut records = cx.records();
        let mut writer = GroupWriter::new(id, &mut records);
        let known = self.subscriptions.resolved();
        let mut topics_changed = false;
        for (expression, found) in &resolved {
            // An unresolved expression counts as matching no topics.
            topics_changed |=
                known.get(expression).map_or(!found.topics.is_empty(), |known| known.topics != found.topics);
            writer.regex(expression, found);
        }
        for gone in known.keys().filter(|known| !resolved.contains_key(*known)) {
            writer.remove_regex(gone);
        }

        let hash = self.subscriptions.hash_with_resolved(&resolved, &*cx.settings().metadata);
        if topics_changed || hash != self.epochs.metadata_hash {
            let epoch = self.epochs.group + 1;
            writer.epoch(epoch, hash);
            let reason = format_args!("the topics that match its regular expressions changed");
            events::rebalance_started::<ConsumerGroup>(id, epoch, reason);
        }

        if !records.is_empty() {
            cx.write(records, After::Nothing);
        }
    }
}

impl Resolved {
    /// Whether it is time to apply the ACLs again.
    fn has_expired(&self, metadata: &dyn Metadata, now_ms: i64) -> bool {
        metadata.regex_refresh_interval_ms().is_some_and(|ms| now_ms.saturating_sub(self.timestamp) > ms)
    }
}

impl Groups {
    /// Starts to resolve a group's expressions, unless another heartbeat has done so, and takes the first turn.
    pub(super) fn start_resolution(&mut self, id: &Arc<str>, caller: Caller, cx: &mut GroupCx<'_, '_>) {
        let Some(group) = self.groups.get_mut::<ConsumerGroup>(id) else { return };
        let metadata = &*cx.settings().metadata;
        let now_ms = cx.now().wall_ms;
        if !group.is_resolution_due(Change::default(), metadata, now_ms) {
            return;
        }

        let changed = group.changed_topics(metadata, now_ms);
        let version = metadata.version();
        group.resolution =
            Some(Box::new(Resolution { caller, version, changed, found: BTreeMap::new(), unfinished: None }));
        self.continue_resolution(id, cx);
    }

    /// Takes a turn of a group's resolution.
    pub(in crate::group) fn continue_resolution(&mut self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        let Some(group) = self.groups.get_mut::<ConsumerGroup>(id) else { return };
        let Some(mut resolution) = group.resolution.take() else { return };
        let metadata = &*cx.settings().metadata;

        if !resolution.advance(&group.subscriptions, metadata) {
            group.resolution = Some(resolution);
            cx.set_timer(Timer::Resolution(Arc::clone(id)), 0);
        } else if resolution.changed.is_some() {
            group.subscriptions.confirm_resolved(resolution.version);
        } else {
            group.subscriptions.refresh(metadata);
            group.write_resolved(id, *resolution, cx);
        }
    }
}
