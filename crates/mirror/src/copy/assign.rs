//! Finds the read-only partitions of a mirror that this broker leads.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_config::mirror::{self, Checkpoint, State, TopicMirror};
use parking_lot::Mutex;

use crate::context::Context;
use crate::status::{Assignment, Duty, Progress};

/// Replaces the assignments that the metadata has outdated, and returns the new ones.
pub(super) fn update(Context { host, name, status, .. }: &Context) -> Vec<Arc<Assignment>> {
    let image = host.metadata.image();
    let mut old = status.assignments.lock().clone();
    let mut current = BTreeMap::new();
    let mut totals = BTreeMap::new();
    let mut added = Vec::new();
    for hosted in host.replicas.topics().iter() {
        let Some(topic) = image.topics().get_by_id(hosted.identity.id) else { continue };
        let Some(configs) = image.configs().topic(&topic.name) else { continue };
        let Some(TopicMirror { state, origin: Some(origin) }) = TopicMirror::of(configs) else { continue };
        if origin.mirror != *name || !(state.is_mirrored() || state == State::Promoting) {
            continue;
        }
        let total = status.totals.lock().get(&*topic.name).cloned().unwrap_or_default();
        let halted = mirror::halts(configs).map(|(index, _)| index).collect::<BTreeSet<_>>();
        let last_cuts = LazyCell::new(|| {
            mirror::rejoin_points(configs).map(|(index, mut cuts)| (index, cuts.pop())).collect::<BTreeMap<_, _>>()
        });
        for partition in hosted.partitions() {
            let led = topic.partition(partition.index).filter(|it| it.leader == Some(host.metadata.node.id));
            let Some(epoch) = led.map(|it| it.leader_epoch) else { continue };
            let duty = match state {
                State::Promoting => Duty::Seal,
                _ if halted.contains(&partition.index) => Duty::Halt,
                _ => Duty::Copy,
            };
            let before = old.get(&partition.id());
            if before.is_some_and(|it| it.epoch == epoch && it.duty == duty && Arc::ptr_eq(&it.partition, partition)) {
                current.extend(old.remove_entry(&partition.id()));
                continue;
            }

            // A rejoin may have replaced the records of an earlier checkpoint, and even their source.
            let rejoin = last_cuts.get(&partition.index).copied().flatten().map(|cut| cut.epoch);
            let checkpoint = Checkpoint::of(configs, partition.index).filter(|it| Some(it.leader_epoch) >= rejoin);
            let progress = before.map(|it| carried_over(&it.progress.lock())).unwrap_or_default();
            let assignment = Arc::new(Assignment {
                partition: Arc::clone(partition),
                epoch,
                duty,
                source_id: origin.topic_id.as_deref().and_then(|id| id.parse().ok()),
                is_first_copy: state == State::Copying,
                totals: Arc::clone(&total),
                progress: Mutex::new(Progress { checkpoint, ..progress }),
                is_revoked: false.into(),
            });
            current.insert(partition.id(), Arc::clone(&assignment));
            added.push(assignment);
        }
        totals.insert(topic.name.to_string(), total);
    }
    old.values().for_each(|assignment| assignment.is_revoked.store(true, Ordering::Relaxed));
    *status.assignments.lock() = current;
    *status.totals.lock() = totals;
    added.sort_unstable_by_key(|assignment| assignment.partition.id());
    added
}

fn carried_over(&Progress { source_end, bytes, skipped_offsets, .. }: &Progress) -> Progress {
    Progress { source_end, bytes, skipped_offsets, ..Progress::default() }
}
