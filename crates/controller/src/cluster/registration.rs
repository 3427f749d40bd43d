//! BrokerRegistration and ControllerRegistration. BrokerRegistration v2: log directories. v3: the previous broker
//! epoch, which detects an unclean shutdown (KIP-966).

use std::time::Duration;

use milena_metadata::{Broker, KRAFT_VERSION};
use milena_protocol::messages::register_broker_record::{BrokerEndpoint, BrokerFeature};
use milena_protocol::messages::register_controller_record::{ControllerEndpoint, ControllerFeature};
use milena_protocol::messages::{
    BrokerRegistrationRequest, BrokerRegistrationResponse, ControllerRegistrationRequest,
    ControllerRegistrationResponse, RegisterBrokerRecord, RegisterControllerRecord,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::{BrokerEpoch, BrokerId};

use super::min_isr;
use super::sessions::BrokerSessions;
use crate::mirrors::support;
use crate::partitions::change::distrust_replicas;
use crate::partitions::rollback;
use crate::view::{Records, View};

/// Copies the listeners of a request into the endpoint type of a record.
macro_rules! endpoints {
    ($request:expr, $endpoint:ident) => {
        Vec::from_iter($request.listeners.iter().map(|listener| $endpoint {
            name: listener.name.to_string().into(),
            host: listener.host.to_string().into(),
            port: listener.port,
            security_protocol: listener.security_protocol,
        }))
    };
}

/// Copies the features of a request into the feature type of a record.
macro_rules! features {
    ($request:expr, $feature:ident) => {
        Vec::from_iter($request.features.iter().map(|feature| $feature {
            name: feature.name.to_string().into(),
            min_supported_version: feature.min_supported_version,
            max_supported_version: feature.max_supported_version,
        }))
    };
}

/// Handles a ControllerRegistration request.
pub(crate) fn register_controller(
    view: View<'_>,
    request: &ControllerRegistrationRequest<'_>,
) -> (Records, ControllerRegistrationResponse<'static>) {
    if !view.image.features().metadata_version().supports_controller_registration() {
        let error_message = Some("The metadata.version is too old for controller registrations.".into());
        let error_code = ErrorCode::UNSUPPORTED_VERSION.0;
        return (Records::new(), ControllerRegistrationResponse { error_code, error_message, ..Default::default() });
    }

    let record = RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: false,
        end_points: endpoints!(request, ControllerEndpoint),
        features: features!(request, ControllerFeature),
    };
    (vec![record.into()], ControllerRegistrationResponse { error_message: None, ..Default::default() })
}

/// Handles a BrokerRegistration request.
///
/// A new incarnation starts fenced, and its broker epoch is the offset of the request's first record. After an unclean
/// shutdown it leaves the ISR and the ELR, because it may have lost unflushed data. The registered incarnation only
/// amends its registration, and keeps its epoch and state.
pub(crate) fn register_broker(
    view: View<'_>,
    cluster_id: &str,
    sessions: &mut BrokerSessions,
    request: &BrokerRegistrationRequest<'_>,
    now: Duration,
) -> Result<(Records, BrokerRegistrationResponse), ErrorCode> {
    if request.cluster_id != cluster_id {
        return Err(ErrorCode::INCONSISTENT_CLUSTER_ID);
    }
    let id = BrokerId::from_wire(request.broker_id).ok_or(ErrorCode::INVALID_REGISTRATION)?;

    // The id may be registered for this process, which then amends its registration, or for a previous one.
    let registered = view.image.cluster().broker(id);
    let amended = registered.filter(|broker| broker.incarnation_id == request.incarnation_id);
    let previous = registered.filter(|broker| broker.incarnation_id != request.incarnation_id);
    if previous.is_some_and(|broker| sessions.get(broker).is_some()) {
        return Err(ErrorCode::DUPLICATE_BROKER_REGISTRATION);
    }

    if request.is_migrating_zk_broker {
        return Err(ErrorCode::BROKER_ID_NOT_REGISTERED);
    }
    let log_dirs = checked_directories(view, request)?;
    // This process has already loaded the finalized levels, and has no other broker to fall back to.
    if !sessions.is_local(id, request.incarnation_id) {
        check_features(view, request)?;
        support::check_broker(view.image, request)?;
    }

    // The broker's files may show that the metadata has been rolled back.
    let mut records = rollback::skip_epochs(view, request, amended.is_none());
    records.extend(rollback::skip_producer_ids(view, request.next_producer_id).map(Into::into));

    if let Some(previous) = previous {
        assert!(previous.fenced, "broker {id} is unfenced but has no session");
        // Only a clean shutdown leaves the broker's last epoch for its next process to report.
        if previous.epoch != BrokerEpoch(request.previous_broker_epoch) {
            let (image, _) = view.image.apply(&records).expect("the records were built from this image");
            records.extend(distrust_replicas(View { image: &image, ..view }, previous, &log_dirs));
        }
    }

    let epoch = amended.map_or(BrokerEpoch(view.next_offset.0), |broker| broker.epoch);
    let record = RegisterBrokerRecord {
        broker_id: id.0,
        incarnation_id: request.incarnation_id,
        broker_epoch: epoch.0,
        end_points: endpoints!(request, BrokerEndpoint),
        features: features!(request, BrokerFeature),
        rack: request.rack.as_deref().map(|rack| rack.to_owned().into()),
        fenced: amended.is_none_or(|broker| broker.fenced),
        in_controlled_shutdown: amended.is_some_and(|broker| broker.in_controlled_shutdown),
        // Heartbeats maintain both lists. A directory that is dropped here would leave its partitions their leader.
        log_dirs: amended
            .filter(|broker| !broker.directories.is_empty())
            .map_or(log_dirs, |broker| broker.directories.clone())
            .into(),
        cordoned_log_dirs: amended.and_then(|broker| broker.cordoned_directories.clone()).map(Into::into),
        ..RegisterBrokerRecord::default()
    };
    records.extend(min_isr::before_registration(view, &records, &record));

    if let Some(broker) = amended {
        sessions.touch(broker, now);
    } else {
        let registration_offset = view.next_offset + records.len() as i64;
        sessions.start(id, request.incarnation_id, registration_offset, now);
    }

    records.push(record.into());
    Ok((records, BrokerRegistrationResponse { broker_epoch: epoch.0, ..Default::default() }))
}

/// The sorted log directories to record. There must be at least one, and none may be reserved, listed twice, or
/// registered for another broker.
fn checked_directories(view: View<'_>, request: &BrokerRegistrationRequest<'_>) -> Result<Vec<Uuid>, ErrorCode> {
    if !view.image.features().metadata_version().supports_directories() {
        return Ok(Vec::new());
    }

    let mut dirs = request.log_dirs.to_vec();
    dirs.sort_unstable_by_key(Uuid::kafka_order);

    let owns_one =
        |other: &Broker| other.id != BrokerId(request.broker_id) && other.directories.iter().any(|d| dirs.contains(d));
    let is_invalid = dirs.is_empty()
        || dirs.iter().any(Uuid::is_reserved)
        || dirs.windows(2).any(|pair| pair[0] == pair[1])
        || view.image.cluster().brokers().any(|other| owns_one(other));
    if is_invalid { Err(ErrorCode::INVALID_REGISTRATION) } else { Ok(dirs) }
}

/// The broker must support the finalized level of every feature. For a feature that it omits, it supports only level 0.
fn check_features(view: View<'_>, request: &BrokerRegistrationRequest<'_>) -> Result<(), ErrorCode> {
    let features = view.image.features();
    let level = |name: &str| if name == KRAFT_VERSION { view.kraft_version } else { features.level(name) };
    let supports_listed =
        request.features.iter().all(|f| (f.min_supported_version..=f.max_supported_version).contains(&level(&f.name)));

    let mut finalized = features.iter().map(|(name, _)| name).chain((view.kraft_version > 0).then_some(KRAFT_VERSION));
    let lists_finalized = finalized.all(|name| request.features.iter().any(|feature| feature.name == name));

    if supports_listed && lists_finalized { Ok(()) } else { Err(ErrorCode::UNSUPPORTED_VERSION) }
}
