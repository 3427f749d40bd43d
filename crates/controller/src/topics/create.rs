//! CreateTopics: validates in Kafka's order and builds the records of a new topic. Placement and manual assignments
//! have their own modules.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use milena_acl::{Operation, ResourceType};
use milena_config::alter::Change;
use milena_config::describe::{self, Options};
use milena_config::policy::Violation;
use milena_config::{Overrides, topic};
use milena_io::Rng;
use milena_metadata::{is_internal, validate_topic_name};
use milena_protocol::ErrorCode;
use milena_protocol::messages::CreateTopicsRequest;
use milena_protocol::messages::create_topics_request::{CreatableTopic, MirroredTopic, RestoredTopic};
use milena_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult, CreateTopicsResponse,
};
use milena_types::{BrokerId, min_isr};

use crate::config_records::{MAX_VALUE_LENGTH, value_too_long};
use crate::duplicates::Duplicates;
use crate::error::{ApiError, config_error};
use crate::guarded::{CreatableName, GuardedRecords, GuardedView};
use crate::limits::{check_partitions, check_records};
use crate::mirrors::{about_topic, config_conflict};
use crate::policies::{ConfigChecks, PartitionBudget, violated};
use crate::topics::assignment::{Replicas, check_manual, no_active_broker, partition_record};
use crate::topics::placement::{default_replication_factor, place};

/// The topic name reserved for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Handles a CreateTopics request. Each topic succeeds or fails independently. A request that is too large or has timed
/// out is rejected as a whole.
///
/// A duplicate name gets one result, after the other results.
pub(crate) fn create_topics<'a>(
    view: GuardedView<'_>,
    request: &CreateTopicsRequest<'a>,
    restored: &[RestoredTopic<'_>],
    mirrored: &[MirroredTopic<'_>],
    rng: &mut dyn Rng,
) -> (GuardedRecords, CreateTopicsResponse<'a>) {
    let (records, topics) = decide(view, request, restored, mirrored, rng).unwrap_or_else(|error| {
        let rejected = request.topics.iter().map(|topic| rejected(&topic.name, &error));
        (GuardedRecords::default(), rejected.collect())
    });
    (records, CreateTopicsResponse { topics, throttle_time_ms: view.throttle_ms(), is_mirrored: !mirrored.is_empty() })
}

fn prohibited() -> ApiError {
    let message = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn decide<'a>(
    view: GuardedView<'_>,
    request: &CreateTopicsRequest<'a>,
    restored: &[RestoredTopic<'_>],
    mirrored: &[MirroredTopic<'_>],
    rng: &mut dyn Rng,
) -> Result<(GuardedRecords, Vec<CreatableTopicResult<'a>>), ApiError> {
    let duplicates =
        Duplicates::of(request.topics.iter().map(|topic| &topic.name).filter(|name| *name != METADATA_TOPIC));
    let is_valid = |t: &&CreatableTopic<'a>| t.name != METADATA_TOPIC && !duplicates.contains(&t.name);

    // The topics are checked against the image, which does not show the ids that the same request restores.
    let mut ids = HashSet::new();
    for topic in restored {
        if !ids.insert(topic.topic_id) {
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic id."));
        }
    }

    // A mirror's topics are authorized on the cluster, and all others by name.
    let restored = restored.iter().map(|topic| (&*topic.name, topic)).collect::<BTreeMap<_, _>>();
    let mirrors = if mirrored.is_empty() { None } else { Some(view.mirrors()?) };
    let mirrored = mirrored.iter().map(|topic| (&*topic.name, topic)).collect::<BTreeMap<_, _>>();
    let mut requested = Vec::new();
    let mut denied = Vec::new();
    for topic in request.topics.iter().filter(is_valid) {
        let creatable = match mirrors.as_ref().zip(mirrored.get(&*topic.name).copied()) {
            Some((mirrors, mirrored)) => mirrors.creatable(mirrored),
            None => view
                .creatable(&topic.name, restored.get(&*topic.name).copied())
                .map_err(|code| ApiError::new(code, "Authorization failed.")),
        };
        match creatable {
            Ok(name) => requested.push((name, topic)),
            Err(error) => denied.push(rejected(&topic.name, &error)),
        }
    }

    let mut records = GuardedRecords::default();
    let mut results = Vec::with_capacity(request.topics.len());
    if !requested.is_empty() {
        if request.timeout_ms <= 0 {
            return Err(ApiError::code(ErrorCode::REQUEST_TIMED_OUT));
        }
        check_partition_count(view, &requested)?;

        let configs = view.config_checks();
        let mut budget = view.partition_budget();
        for (name, topic) in requested {
            match NewTopic::check(view, &name, topic, &configs, &mut budget, rng) {
                Ok(new) => results.push(new.create(view, &name, topic, &mut records, rng)),
                Err(error) => results.push(rejected(&topic.name, &error)),
            }
            check_records(&records)?;
        }
    }

    for name in duplicates.in_order {
        results.push(rejected(name, &ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.")));
    }
    if let Some(topic) = request.topics.iter().find(|t| t.name == METADATA_TOPIC) {
        results.push(rejected(&topic.name, &prohibited()));
    }
    results.extend(denied);

    if request.validate_only {
        records.clear();
    }
    Ok((records, results))
}

fn check_partition_count(
    view: GuardedView<'_>,
    topics: &[(CreatableName<'_>, &CreatableTopic<'_>)],
) -> Result<(), ApiError> {
    let count = |(_, topic): &(_, &CreatableTopic<'_>)| match topic.num_partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len() as u64,
        -1 => u64::from(view.config.num_partitions().unsigned_abs()),
        count => u64::try_from(count).unwrap_or(0),
    };
    check_partitions(topics.iter().map(count).sum(), "partitions")
}

fn rejected<'a>(name: &Cow<'a, str>, error: &ApiError) -> CreatableTopicResult<'a> {
    CreatableTopicResult {
        name: name.clone(),
        error_code: error.code.0,
        error_message: error.message.clone(),
        ..CreatableTopicResult::default()
    }
}

/// Checks that a name is valid, not taken, and collides with no existing one.
fn check_name(creatable: &CreatableName<'_>, name: &str) -> Result<(), ApiError> {
    if creatable.is_taken() {
        return Err(ApiError::new(ErrorCode::TOPIC_ALREADY_EXISTS, format!("Topic '{name}' already exists.")));
    }
    validate_topic_name(name)?;
    if let Some(other) = creatable.colliding() {
        let message = format!("Topic '{name}' collides with existing topic: {other}");
        return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
    }
    Ok(())
}

/// A topic that passed every check.
struct NewTopic {
    overrides: Overrides,
    partitions: Vec<Replicas>,
}

impl NewTopic {
    fn check(
        view: GuardedView<'_>,
        name: &CreatableName<'_>,
        topic: &CreatableTopic<'_>,
        configs: &ConfigChecks<'_>,
        budget: &mut PartitionBudget<'_>,
        rng: &mut dyn Rng,
    ) -> Result<Self, ApiError> {
        check_name(name, &topic.name)?;
        name.check_restored()?;
        let explain = |error| if name.is_mirrored() { about_topic(&topic.name, config_conflict(error)) } else { error };
        let overrides = check_configs(view, topic).map_err(explain)?;
        if name.is_bounded() {
            configs.check_new_topic(&topic.name, &overrides).map_err(violated)?;
        }

        let partitions =
            if topic.assignments.is_empty() { assigned(view, topic, rng)? } else { manually_assigned(view, topic)? };

        let new = Self { overrides, partitions };
        if name.is_bounded() {
            new.check_policies(view, &topic.name, budget).map_err(violated)?;
        }

        // Brokers create the internal topics, on the connection that carries the requests of all their clients.
        if !is_internal(&topic.name) {
            view.charge(new.partitions.len())?;
        }
        budget.accept(&topic.name, new.partitions.len());
        Ok(new)
    }

    fn check_policies(&self, view: GuardedView<'_>, name: &str, budget: &PartitionBudget<'_>) -> Result<(), Violation> {
        for policy in view.config.policies().bounding(name) {
            policy.check_name(name)?;
            policy.check_replication_factor(name, self.partitions[0].assigned.len())?;
        }
        budget.check(name, 0, self.partitions.len())
    }

    /// Appends the topic record, its config records and its partition records to `records`.
    fn create<'a>(
        self,
        view: GuardedView<'_>,
        name: &CreatableName<'_>,
        topic: &CreatableTopic<'a>,
        records: &mut GuardedRecords,
        rng: &mut dyn Rng,
    ) -> CreatableTopicResult<'a> {
        let mut result = CreatableTopicResult { name: topic.name.clone(), error_message: None, ..Default::default() };
        // Creating a topic does not permit reading its configs, which include the brokers' defaults.
        if view.caller().may(Operation::DescribeConfigs, ResourceType::Topic, &topic.name) {
            // The count was checked to be at most 10,000, and replicas are distinct brokers.
            result.num_partitions = i32::try_from(self.partitions.len()).unwrap_or(i32::MAX);
            result.replication_factor = i16::try_from(self.partitions[0].assigned.len()).unwrap_or(i16::MAX);
            let is_raised = !self.overrides.contains_key(min_isr::KEY)
                && self.partitions.iter().all(|replicas| view.raises_min_isr(name, &replicas.assigned));
            result.configs = Some(effective_configs(view, &self.overrides, is_raised));
        } else {
            result.topic_config_error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED.0;
        }

        let configs =
            config_names(topic).map(|key| Change { name: key.to_owned(), value: self.overrides.get(key).cloned() });
        let record = |(index, replicas)| partition_record(view.cluster(), view.features(), index, replicas);
        result.topic_id = records.create_topic(name, configs, (0..).zip(self.partitions).map(record), rng);
        result
    }
}

/// The topic's config names in request order, without duplicates.
fn config_names<'t>(topic: &'t CreatableTopic<'_>) -> impl Iterator<Item = &'t str> {
    let mut seen = HashSet::new();
    topic.configs.iter().map(|c| &*c.name).filter(move |name| seen.insert(*name))
}

fn check_configs(view: GuardedView<'_>, topic: &CreatableTopic<'_>) -> Result<Overrides, ApiError> {
    let nulls: Vec<&str> = topic.configs.iter().filter(|c| c.value.is_none()).map(|c| &*c.name).collect();
    if !nulls.is_empty() {
        let message = format!("Null value not supported for topic configs: {}", nulls.join(","));
        return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    }

    let set = topic.configs.iter().filter_map(|c| Some((c.name.to_string(), c.value.as_deref()?.to_owned())));
    let overrides: Overrides = set.collect();
    if overrides.values().any(|value| value.len() > MAX_VALUE_LENGTH) {
        return Err(value_too_long());
    }
    topic::validate(view.config, &overrides, &Overrides::new()).map_err(config_error)?;
    Ok(overrides)
}

/// The replicas that the request lists, in the order of the partitions.
fn manually_assigned(view: GuardedView<'_>, topic: &CreatableTopic<'_>) -> Result<Vec<Replicas>, ApiError> {
    let not_default = match (topic.replication_factor, topic.num_partitions) {
        (-1, -1) => None,
        (-1, _) => Some("numPartitions"),
        _ => Some("replication factor"),
    };
    if let Some(field) = not_default {
        let message = format!("A manual partition assignment was specified, but {field} was not set to -1.");
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }

    let fail = |message: String| ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message);
    let mut by_index = BTreeMap::new();
    let mut replication_factor = None;
    for assignment in &topic.assignments {
        let index = assignment.partition_index;
        if by_index.contains_key(&index) {
            return Err(fail(format!("Found multiple manual partition assignments for partition {index}")));
        }

        // Every partition must have as many replicas as the one before it.
        let brokers = BrokerId::list_from_wire(&assignment.broker_ids);
        check_manual(view.cluster(), brokers, replication_factor)?;
        replication_factor = Some(assignment.broker_ids.len());

        let replicas = Replicas::new(view, brokers.to_vec());
        if !replicas.has_leader() {
            return Err(no_active_broker(index));
        }
        by_index.insert(index, replicas);
    }

    if by_index.keys().copied().ne((0..).take(by_index.len())) {
        return Err(fail("partitions should be a consecutive 0-based integer sequence".to_owned()));
    }
    Ok(by_index.into_values().collect())
}

/// The replicas that the controller places. A count or a factor of -1 stands for the default.
fn assigned(view: GuardedView<'_>, topic: &CreatableTopic<'_>, rng: &mut dyn Rng) -> Result<Vec<Replicas>, ApiError> {
    let replication_factor = match topic.replication_factor {
        -1 => default_replication_factor(view),
        factor => factor,
    };
    if topic.replication_factor < -1 || topic.replication_factor == 0 {
        let message = "Replication factor must be larger than 0, or -1 to use the default value.";
        return Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
    }

    let partitions = if topic.num_partitions == -1 { view.config.num_partitions() } else { topic.num_partitions };
    let Some(partitions) = usize::try_from(partitions).ok().filter(|n| *n > 0) else {
        let message = "Number of partitions was set to an invalid non-positive value.";
        return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
    };

    view.work.add(partitions);
    let placed = place(view, partitions, replication_factor, rng).map_err(|reason| {
        let message = format!("Unable to replicate the partition {replication_factor} time(s): {reason}");
        ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
    })?;
    Ok(placed.into_iter().map(|replicas| Replicas::new(view, replicas)).collect())
}

/// The topic's effective config. Overrides are returned verbatim, not normalized.
fn effective_configs(
    view: GuardedView<'_>,
    overrides: &Overrides,
    raises_min_isr: bool,
) -> Vec<CreatableTopicConfigs<'static>> {
    let mut entries = describe::topic(view.config, overrides, Options::default());
    if raises_min_isr {
        describe::raise_min_isr(&mut entries);
    }

    let configs = entries.into_iter().map(|entry| CreatableTopicConfigs {
        value: overrides.get(&entry.name).cloned().or(entry.value).map(Cow::Owned),
        name: Cow::Owned(entry.name),
        read_only: entry.read_only,
        config_source: entry.source.code(),
        is_sensitive: entry.sensitive,
    });
    configs.collect()
}

#[cfg(test)]
mod tests;
