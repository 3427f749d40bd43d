//! AlterClientQuotas (KIP-546). v1: flexible.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;

use milena_metadata::QuotaEntity;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_client_quotas_request::OpData;
use milena_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use milena_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, ClientQuotaRecord, client_quota_record,
};

use crate::duplicates::Duplicates;
use crate::error::{ApiError, MessageBudget};
use crate::limits::{MAX_RECORDS, check_records};
use crate::view::{Records, View};

/// How far the value of a whole-number quota may be above a whole number.
const MAX_FRACTION: f64 = 1e-6;

/// Handles an AlterClientQuotas request. Each entity is altered or rejected as a whole, and gets one result.
pub(crate) fn alter_client_quotas(
    view: View<'_>,
    request: &AlterClientQuotasRequest<'_>,
) -> Result<(Records, AlterClientQuotasResponse<'static>), ErrorCode> {
    if request.entries.len() > MAX_RECORDS {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let mut outcomes = BTreeMap::new();
    for entry in &request.entries {
        let parts =
            entry.entity.iter().map(|it| (it.entity_type.to_string(), it.entity_name.as_deref().map(Into::into)));
        match outcomes.entry(parts.collect::<BTreeMap<_, _>>()) {
            Entry::Occupied(mut earlier) => *earlier.get_mut() = Err(invalid("Ignoring duplicate entity".into())),
            Entry::Vacant(vacant) => {
                let outcome = alter(view, vacant.key(), &entry.ops);
                vacant.insert(outcome);
            }
        }
    }

    let mut records = Records::new();
    let mut entries = Vec::new();
    let mut messages = MessageBudget::new();
    for (entity, outcome) in outcomes {
        let (code, error_message) = match outcome {
            Ok(changes) => {
                records.extend(changes);
                (ErrorCode::NONE, None)
            }
            Err(error) => (error.code, messages.take(&error)),
        };
        let parts = entity
            .into_iter()
            .map(|(kind, name)| EntityData { entity_type: kind.into(), entity_name: name.map(Into::into) });
        entries.push(EntryData { error_code: code.0, error_message, entity: parts.collect() });
    }

    check_records(&records).map_err(|error| error.code)?;
    if request.validate_only {
        records.clear();
    }
    Ok((records, AlterClientQuotasResponse { entries, ..Default::default() }))
}

/// The records of the operations that change a value.
fn alter(view: View<'_>, entity: &QuotaEntity, ops: &[OpData<'_>]) -> Result<Records, ApiError> {
    if let Some(key) = Duplicates::of(ops.iter().map(|op| &op.key)).in_order.first() {
        return Err(invalid(format!("Duplicate quota key {key} not updating quota for this entity")));
    }
    // An entity that Kafka has stored under a host name must stay removable.
    if view.image.client_quotas().get(entity).is_none() {
        check_entity(entity)?;
    }
    for op in ops.iter().filter(|op| !op.remove) {
        check_value(entity, &op.key, op.value)?;
    }

    let mut records = Records::new();
    for op in ops {
        let current = view.image.client_quotas().get(entity).and_then(|quotas| quotas.get(&*op.key)).copied();
        let wanted = (!op.remove).then_some(op.value);
        if current != wanted {
            records.push(record(entity, op).into());
        }
    }
    Ok(records)
}

fn record(entity: &QuotaEntity, op: &OpData<'_>) -> ClientQuotaRecord<'static> {
    let parts = entity.iter().map(|(kind, name)| client_quota_record::EntityData {
        entity_type: kind.clone().into(),
        entity_name: name.clone().map(Into::into),
    });
    let value = if op.remove { 0.0 } else { op.value };
    ClientQuotaRecord { entity: parts.collect(), key: op.key.to_string().into(), value, remove: op.remove }
}

fn check_entity(entity: &QuotaEntity) -> Result<(), ApiError> {
    if entity.is_empty() {
        return Err(invalid("Invalid empty client quota entity".into()));
    }

    for (kind, name) in entity {
        let message = match (kind.as_str(), name.as_deref()) {
            ("user" | "client-id" | "ip", Some("")) => format!("Empty {kind} not supported"),
            ("ip", _) if entity.len() > 1 => "An IP entity cannot be combined with a user or a client id".into(),
            // Kafka also takes a host name, but a DNS lookup would stall the controller.
            ("ip", Some(name)) if name.parse::<IpAddr>().is_err() => format!("{name} is not a valid IP address."),
            ("user" | "client-id" | "ip", _) => continue,
            _ => format!("Unhandled client quota entity type: {kind}"),
        };
        return Err(invalid(message));
    }
    Ok(())
}

fn check_value(entity: &QuotaEntity, key: &str, value: f64) -> Result<(), ApiError> {
    let whole_number = match (entity.contains_key("ip"), key) {
        (false, "producer_byte_rate" | "consumer_byte_rate") => Some(("a LONG", i64::MAX as f64)),
        (false, "request_percentage" | "controller_mutation_rate") => None,
        (true, "connection_creation_rate") => Some(("an INT", f64::from(i32::MAX))),
        _ => return Err(invalid(format!("Invalid configuration key {key}"))),
    };

    let message = match whole_number {
        _ if value <= 0.0 || value.is_nan() => format!("Quota {key} must be greater than 0"),
        Some((kind, max)) if value > max => format!("Proposed value for {key} is too large for {kind}."),
        Some(_) if value.fract() > MAX_FRACTION => format!("{key} cannot be a fractional value."),
        _ => return Ok(()),
    };
    Err(invalid(message))
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}
