//! The records of one topic's change: its state, leader epochs, rejoin points, halts and copied configs.

use std::collections::{BTreeMap, BTreeSet};

use milena_config::alter::Resource;
use milena_config::mirror::{
    self, CUTS_REMOTE_KEY, Checkpoint, KEEPS_HISTORY_KEY, KEEPS_RECORDS_KEY, Mirror, Promotion, RejoinPoint, State,
    TOPIC_KEY, TopicMirror, key,
};
use milena_config::{Overrides, topic};
use milena_metadata::{ConfigResource, SCHEMAS_TOPIC, Topic};
use milena_protocol::messages::ConfigRecord;
use milena_protocol::messages::incremental_alter_configs_request::{
    CopiedConfig, PartitionCut, PartitionHalt, TopicChange,
};
use milena_types::{LeaderEpoch, Offset};

use super::protection::Protection;
use super::{config_record, config_records, set};
use crate::error::{ApiError, config_error};
use crate::mirrors::transition::{self, Current, Next};
use crate::mirrors::{config_conflict, invalid, stale, support};
use crate::partitions::rollback::with_epoch;
use crate::policies::violated;
use crate::view::{Records, View};

/// A longer reason for a halt is truncated, so that a batch holds as many halts as other records.
const MAX_REASON_BYTES: usize = 500;
const MAX_CHECKPOINT_BYTES: usize = 500;

/// The records of one topic's change. Also updates the promotions that the mirror's `settings` list.
pub(super) fn change(
    view: View<'_>,
    mirror: &Mirror,
    change: &TopicChange<'_>,
    protection: &Protection<'_>,
    settings: &mut Overrides,
) -> Result<Records, ApiError> {
    // The change names the topic id and the state on which its sender has decided.
    let topic = view.image.topics().get(&change.name).filter(|topic| topic.id == change.topic_id);
    let topic = topic.ok_or_else(|| stale("it was deleted meanwhile."))?;
    let stored = view.image.configs().topic(&topic.name).cloned().unwrap_or_default();
    if stored.get(TOPIC_KEY).map(String::as_str) != change.expected.as_deref() {
        return Err(stale("its state has changed meanwhile."));
    }

    let current = Current {
        value: TopicMirror::of(&stored),
        epoch: view
            .work
            .scan(topic.partitions.iter())
            .map(|partition| partition.leader_epoch)
            .max()
            .unwrap_or_default(),
        is_halted: mirror::halts(&stored).next().is_some(),
        now_ms: protection.now_ms,
    };
    let Next { value, epoch } = transition::next(current, mirror, change)?;

    let state = value.as_ref().map(|value| value.state);
    if state == Some(State::Frozen) {
        support::check_nodes(view.image, view.voters)?;
    }
    let is_mirrored = state.is_some_and(State::is_mirrored);
    if !is_mirrored && (!change.halts.is_empty() || !change.configs.is_empty()) {
        return Err(stale("it is not being copied."));
    }

    // All of the topic's state is in its configs. Edit a copy, whose differences become the records.
    let mut configs = Overrides::clone(&stored);
    set(&mut configs, TOPIC_KEY, value.map(|value| value.to_string()).as_deref());
    set_configs(view, topic, &change.configs, epoch, &mut configs)?;
    protection.check(mirror, change, &stored, &mut configs)?;

    if state == Some(State::Promoted) {
        end_copy(view, &mut configs);
    }

    add_halts(topic, &change.halts, &mut configs)?;
    if !change.cuts.is_empty() {
        let epoch = epoch.filter(|_| is_mirrored).ok_or_else(|| invalid("only a rejoin has cuts."))?;
        check_protected_rejoin(view, change)?;
        add_rejoin_points(topic, &change.cuts, epoch, &mut configs)?;
    }

    // A rejoin and a promotion raise the leader epochs of all partitions, which ends their halts.
    let mut raised = Records::new();
    if let Some(epoch) = epoch {
        for (index, partition) in (0..).zip(&topic.partitions) {
            configs.remove(&mirror::halt_key(index));
            raised.extend(with_epoch(view, (topic.id, index), partition, epoch));
        }
        let promoted_key = format!("{}{}", key::PROMOTED_TOPIC, topic.name);
        set(settings, &promoted_key, (!is_mirrored).then_some("true"));
    }

    // A standby that stayed promoted after a drill would copy the offsets of jobs without their new topics. That includes
    // the topics which the drill has deleted here.
    if is_mirrored && settings.remove(key::PROMOTED).is_some() {
        let exists = |name: &str| view.image.topics().get(name).is_some();
        settings.retain(|setting, _| setting.strip_prefix(key::PROMOTED_TOPIC).is_none_or(exists));
    }

    let mut records = config_records(&ConfigResource::topic(&topic.name), &stored, &configs, str::to_owned);
    records.extend(raised);
    if *topic.name == *SCHEMAS_TOPIC
        && let (None, Some(promotion)) = (forced_promotion(&stored), forced_promotion(&configs))
    {
        records.push(number_registry_failover(view, &promotion).into());
    }
    Ok(records)
}

fn forced_promotion(configs: &Overrides) -> Option<Promotion> {
    TopicMirror::of(configs)?.origin?.promotion.filter(|promotion| promotion.is_forced)
}

/// The end of a drill cuts or deletes the records of the ids that the registry has given out, and leaves only this number.
fn number_registry_failover(view: View<'_>, promotion: &Promotion) -> ConfigRecord<'static> {
    let last = view.image.configs().cluster().map_or(0, mirror::registry_failovers);
    let number = last.saturating_add(1).max(mirror::min_failover_number(promotion));
    config_record(
        &ConfigResource::default_broker(),
        mirror::REGISTRY_FAILOVERS_KEY.to_owned(),
        Some(number.to_string()),
    )
}

/// Removes the keys that only a copy needs.
fn end_copy(view: View<'_>, configs: &mut Overrides) {
    configs.remove(KEEPS_HISTORY_KEY);

    // The rejoin of a compacted topic needs to know when its logs were last complete.
    let is_compacted = configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    // Without a metadata transaction, removing the checkpoints could exceed a batch. They do no harm.
    if !is_compacted && view.image.features().metadata_version().supports_transactions() {
        configs.retain(|key, _| Checkpoint::partition_of(key).is_none());
    }
}

/// Applies the configs of a change. The leaders and the commands send a few keys of mirroring in the same field
/// as the source's configs. The checkpoints that come with a rejoin are for its `new_epoch`.
fn set_configs(
    view: View<'_>,
    topic: &Topic,
    changed: &[CopiedConfig<'_>],
    new_epoch: Option<LeaderEpoch>,
    configs: &mut Overrides,
) -> Result<(), ApiError> {
    let mut copied = Vec::new();
    for config in changed {
        if config.name == KEEPS_HISTORY_KEY {
            set(configs, KEEPS_HISTORY_KEY, config.value.as_ref().map(|_| "true"));
        } else if let Some(index) = Checkpoint::partition_of(&config.name) {
            let mut checkpoint = checkpoint(topic, index, config)?;
            checkpoint.leader_epoch = new_epoch.unwrap_or(checkpoint.leader_epoch);
            configs.insert(Checkpoint::key(index), checkpoint.to_string());
        } else if config.name != KEEPS_RECORDS_KEY && config.name != CUTS_REMOTE_KEY {
            copied.push(config);
        }
    }

    copy_configs(view, &copied, configs)
}

/// Only the current leader may store a checkpoint, because the next one relies on it.
fn checkpoint(topic: &Topic, index: i32, config: &CopiedConfig<'_>) -> Result<Checkpoint, ApiError> {
    let text = config.value.as_deref().filter(|text| text.len() <= MAX_CHECKPOINT_BYTES);
    let Some(checkpoint) = text.and_then(Checkpoint::parse) else {
        return Err(invalid(format!("the checkpoint of partition {index} is malformed.")));
    };

    if topic.partition(index).is_none_or(|partition| partition.leader_epoch != checkpoint.leader_epoch) {
        return Err(stale(format!("partition {index} is not in leader epoch {}.", checkpoint.leader_epoch)));
    }
    Ok(checkpoint)
}

fn copy_configs(view: View<'_>, copied: &[&CopiedConfig<'_>], configs: &mut Overrides) -> Result<(), ApiError> {
    if copied.is_empty() {
        return Ok(());
    }
    mirror::reject_keys(copied.iter().map(|config| &*config.name)).map_err(config_error)?;

    let old = Resource::Topic.supported(configs);
    let mut new = old.clone();
    for CopiedConfig { name, value } in copied {
        set(&mut new, name, value.as_deref());
        set(configs, name, value.as_deref());
    }
    topic::validate(view.config, &new, &old).map_err(|error| config_conflict(config_error(error)))
}

/// Stores the halts that the current leaders report. A partition keeps its first reason.
fn add_halts(topic: &Topic, halts: &[PartitionHalt<'_>], configs: &mut Overrides) -> Result<(), ApiError> {
    for PartitionHalt { partition, leader_epoch, reason } in halts {
        if topic.partition(*partition).is_none_or(|it| it.leader_epoch.0 != *leader_epoch) {
            return Err(stale(format!("partition {partition} is not in leader epoch {leader_epoch}.")));
        }
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
        configs.entry(mirror::halt_key(*partition)).or_insert_with(|| reason.to_owned());
    }
    Ok(())
}

/// Rejects the rejoin of a protected topic, unless its sender states that it truncates no record. Every rejoin
/// has rejoin points, and only its sender has compared them with the logs. A sender that does not know of the
/// protection, such as an earlier release's command, is therefore rejected.
fn check_protected_rejoin(view: View<'_>, change: &TopicChange<'_>) -> Result<(), ApiError> {
    if change.configs.iter().any(|config| config.name == KEEPS_RECORDS_KEY) {
        return Ok(());
    }
    view.config.policies().check_unprotected(&change.name, "a rejoin cannot cut its records").map_err(violated)
}

fn add_rejoin_points(
    topic: &Topic,
    points: &[PartitionCut],
    epoch: LeaderEpoch,
    configs: &mut Overrides,
) -> Result<(), ApiError> {
    let mut earlier = mirror::rejoin_points(configs).collect::<BTreeMap<_, _>>();
    let mut seen = BTreeSet::new();
    for &PartitionCut { partition: index, offset } in points {
        let partition = match topic.partition(index) {
            Some(partition) if offset >= 0 && seen.insert(index) => partition,
            _ => {
                let message =
                    format!("partition {index} does not exist, is cut twice, or is cut at a negative offset.");
                return Err(invalid(message));
            }
        };

        let is_in_sync = partition.replicas.iter().all(|replica| partition.isr.contains(replica));
        let new = RejoinPoint { epoch, offset: Offset(offset) };
        let all = transition::with_rejoin_point(earlier.remove(&index).unwrap_or_default(), new, is_in_sync)?;
        let text = Vec::from_iter(all.iter().map(RejoinPoint::to_string)).join(",");
        configs.insert(mirror::rejoin_points_key(index), text);
    }
    Ok(())
}
