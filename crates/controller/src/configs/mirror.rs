//! Changes of mirrors and their topics, which come in a tagged field of IncrementalAlterConfigs.

mod groups;
mod protection;
mod settings;
mod topics;

use milena_config::Overrides;
use milena_config::mirror::{Mirror, PRODUCER_ID_FLOOR_KEY, State, TopicMirror, key};
use milena_io::Rng;
use milena_metadata::{ConfigResource, Image, PRODUCER_ID_STEP};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, MirrorChange};
use milena_protocol::messages::incremental_alter_configs_response::MirrorResult;
use milena_protocol::messages::{
    BeginTransactionRecord, ConfigRecord, EndTransactionRecord, IncrementalAlterConfigsResponse,
};

use self::protection::Protection;
use crate::config_records::clear_elr_records;
use crate::duplicates::Duplicates;
use crate::error::ApiError;
use crate::limits::{MAX_RECORDS, check_records};
use crate::mirrors::{about_topic, invalid, refused, stale, support};
use crate::partitions::rollback::skip_producer_ids;
use crate::policies::ConfigChecks;
use crate::security::copied_acls;
use crate::view::{Records, View};

/// The first mirror raises the next producer id by one of these numbers of steps.
const PRODUCER_ID_STEPS: std::ops::Range<u32> = 1 << 12..1 << 20;

/// A request with the change of a mirror.
pub(crate) struct MirrorRequest<'a> {
    pub(crate) change: &'a MirrorChange<'a>,
    /// The group configs that the mirror copies.
    pub(crate) groups: &'a [AlterConfigsResource<'a>],
    pub(crate) validate_only: bool,
    pub(crate) now_ms: i64,
}

/// Handles an authorized change. All of it takes effect, or nothing.
pub(crate) fn change_mirror(
    view: View<'_>,
    cluster_id: &str,
    request: &MirrorRequest<'_>,
    rng: &mut dyn Rng,
) -> (Records, IncrementalAlterConfigsResponse<'static>) {
    let (records, error) = match decide(view, cluster_id, request, rng) {
        Ok(_) if request.validate_only => (Records::new(), ApiError::code(ErrorCode::NONE)),
        Ok(records) => (records, ApiError::code(ErrorCode::NONE)),
        Err(error) => (Records::new(), error),
    };

    // The log may end with control records, which no image covers.
    let metadata_end_offset = match records.len() {
        0 => view.image.provenance().end_offset().0,
        count => view.next_offset.0 + count as i64,
    };
    let result = MirrorResult { error_code: error.code.0, error_message: error.message, metadata_end_offset };
    (records, IncrementalAlterConfigsResponse { mirror: Some(result), ..Default::default() })
}

/// The records of a change: those of its topics, of its groups, of its ACLs, and last of the mirror's settings.
fn decide(
    view: View<'_>,
    cluster_id: &str,
    request: &MirrorRequest<'_>,
    rng: &mut dyn Rng,
) -> Result<Records, ApiError> {
    let change = request.change;
    check_shape(change)?;

    let stored = settings::stored(view.image, &change.name);
    let mut settings = settings::changed(view, cluster_id, &stored, change)?;
    let old = settings::parse(&change.name, &stored);
    let mirror = settings::parse(&change.name, &settings);

    let mut records = Records::new();
    if change.is_new {
        support::check_nodes(view.image, view.voters)?;
        records.extend(raise_producer_ids(view, rng)?);
    }

    let checks = ConfigChecks::new(view.image, view.config, view.reports, view.work);
    let protection = Protection { view, checks: &checks, now_ms: request.now_ms };
    for topic in &change.topics {
        let changed = topics::change(view, &mirror, topic, &protection, &mut settings);
        records.extend(changed.map_err(|error| about_topic(&topic.name, error))?);
    }
    records.extend(clear_elr_records(view.image.features(), &records));

    records.extend(groups::change(view, &mirror, request.groups)?);
    let rejoined = Vec::from_iter(change.topics.iter().filter(|it| it.state.as_deref() == Some(State::Copying.name())));
    if !rejoined.is_empty() {
        // With a rejoin, the operator has chosen the source's state over this cluster's. One of a halted copy says nothing
        // about the groups that have moved here.
        settings.remove(key::SOURCE_EMPTIED);
        let state = |name: &str| Some(TopicMirror::of(view.image.configs().topic(name)?)?.state);
        if old.is_source_emptied || rejoined.iter().any(|topic| !state(&topic.name).is_some_and(State::is_mirrored)) {
            groups::rejoin(view, &mirror, &mut settings);
        }
    }

    if let Some(acls) = &change.acls {
        // The change that ends the copying may still remove the ACLs.
        let copies_acls = |mirror: &Mirror| mirror.copies_acls && !mirror.is_promoted;
        if !copies_acls(&old) && !copies_acls(&mirror) {
            return Err(stale(format!("Mirror {} does not copy ACLs.", mirror.name)));
        }
        records.extend(copied_acls::replace(view, &mirror, acls, rng)?);
    }

    // The same change may promote the last topics, so the check needs the image with its records.
    if change.is_deleted || (mirror.is_promoted && !old.is_promoted) {
        let (image, _) = view.image.apply(&records).expect("the records were built from this image");
        view.work.add(image.topics().len());
        check_ended(&image, change)?;
    }

    if change.is_deleted {
        settings.clear();
    }
    let key = |setting: &str| Mirror::key(&change.name, setting);
    records.extend(config_records(&ConfigResource::default_broker(), &stored, &settings, key));
    atomic(view, records)
}

fn check_shape(change: &MirrorChange<'_>) -> Result<(), ApiError> {
    if change.settings.len() > MAX_RECORDS {
        return Err(invalid(format!("One change can have at most {MAX_RECORDS} settings.")));
    }

    let duplicates = Duplicates::of(change.topics.iter().map(|topic| &topic.name));
    if let Some(name) = duplicates.in_order.first() {
        return Err(about_topic(name, invalid("it is listed twice.")));
    }
    Ok(())
}

/// Raises the next producer id for the cluster's first mirror. Copied batches keep their producer ids, and a
/// leader would drop a new producer's batches with such an id as duplicates. The step is random, because the
/// source may have taken one too.
fn raise_producer_ids(view: View<'_>, rng: &mut dyn Rng) -> Result<Records, ApiError> {
    let cluster = ConfigResource::default_broker();
    if view.image.configs().value(&cluster, PRODUCER_ID_FLOOR_KEY).is_some() {
        return Ok(Records::new());
    }

    let mut random = [0; 4];
    rng.fill(&mut random);
    let steps = PRODUCER_ID_STEPS.start + u32::from_le_bytes(random) % PRODUCER_ID_STEPS.len() as u32;

    let floor = view.image.next_producer_id();
    let next = (floor / PRODUCER_ID_STEP + i64::from(steps)).saturating_mul(PRODUCER_ID_STEP);
    let skip = skip_producer_ids(view, next).ok_or_else(|| refused("Too few producer ids are left for a mirror."))?;
    Ok(vec![skip.into(), config_record(&cluster, PRODUCER_ID_FLOOR_KEY.to_owned(), Some(floor.to_string())).into()])
}

/// Checks that a mirror that is deleted or promoted as a whole leaves no topic read-only.
fn check_ended(image: &Image, change: &MirrorChange<'_>) -> Result<(), ApiError> {
    let name = &*change.name;
    let is_left = |topic: &TopicMirror| {
        (topic.state.is_mirrored() || (change.is_deleted && topic.state == State::Promoting))
            && topic.origin.as_ref().is_some_and(|origin| origin.mirror == name)
    };
    let Some((topic, _)) = support::topics(image).find(|(_, topic)| is_left(topic)) else { return Ok(()) };

    if !change.is_deleted {
        return Err(stale(format!("Mirror {name} also copies topic {topic}, which the promotion leaves out.")));
    }
    Err(refused(format!(
        "Topic {topic} of mirror {name} is not promoted. Promote the mirror, or pause it and delete its topics."
    )))
}

/// Puts records that exceed one batch into a metadata transaction (KIP-868).
fn atomic(view: View<'_>, mut records: Records) -> Result<Records, ApiError> {
    if records.len() <= MAX_RECORDS || !view.image.features().metadata_version().supports_transactions() {
        check_records(&records)?;
        return Ok(records);
    }

    records.insert(0, BeginTransactionRecord { name: Some("Change of a mirror".into()) }.into());
    records.push(EndTransactionRecord {}.into());
    Ok(records)
}

/// The records that turn `old` into `new`, under the keys that `key` makes of their names.
fn config_records(
    resource: &ConfigResource,
    old: &Overrides,
    new: &Overrides,
    key: impl Fn(&str) -> String,
) -> Records {
    let names = new.keys().chain(old.keys().filter(|name| !new.contains_key(*name)));
    let changed = names.filter(|name| old.get(*name) != new.get(*name));
    changed.map(|name| config_record(resource, key(name), new.get(name).cloned()).into()).collect()
}

fn config_record(resource: &ConfigResource, name: String, value: Option<String>) -> ConfigRecord<'static> {
    ConfigRecord {
        resource_type: resource.kind.0,
        resource_name: resource.name.clone().into(),
        name: name.into(),
        value: value.map(Into::into),
    }
}

/// Sets a value, or removes the key for `None`.
fn set(overrides: &mut Overrides, name: &str, value: Option<&str>) {
    match value {
        Some(value) => overrides.insert(name.to_owned(), value.to_owned()),
        None => overrides.remove(name),
    };
}
