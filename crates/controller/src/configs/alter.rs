//! AlterConfigs, which replaces all of a resource's configuration, and IncrementalAlterConfigs, which edits it key by key.
//! Values are validated against the config definitions.

mod copies;
mod resource;

use milena_config::alter::{Edit, Operation};
use milena_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    alter_configs_response, incremental_alter_configs_request, incremental_alter_configs_response,
};
use milena_protocol::{ErrorCode, Str};

use self::copies::Copies;
use crate::duplicates::Duplicates;
use crate::error::ApiError;
use crate::guarded::{GuardedRecords, GuardedView};
use crate::limits::check_records;

/// Handles an AlterConfigs request. Each resource is altered or rejected as a whole. Duplicate resources are rejected.
pub(crate) fn alter_configs<'a>(
    view: GuardedView<'_>,
    request: &AlterConfigsRequest<'a>,
) -> (GuardedRecords, AlterConfigsResponse<'a>) {
    let set = |name, value| RawEdit { name, value, operation: SET };
    let alterations = request.resources.iter().map(|resource| Alteration {
        kind: resource.resource_type,
        name: resource.resource_name.clone(),
        replaces: true,
        edits: resource.configs.iter().map(|c| set(&*c.name, c.value.as_deref())).collect(),
    });
    let (records, outcomes) = decide(view, alterations.collect(), request.validate_only);
    let responses = outcomes.into_iter().map(Into::into).collect();
    (records, AlterConfigsResponse { responses, ..AlterConfigsResponse::default() })
}

/// Handles an IncrementalAlterConfigs request. Each resource is altered or rejected as a whole. Duplicate resources are
/// rejected.
pub(crate) fn incremental_alter_configs<'a>(
    view: GuardedView<'_>,
    request: &IncrementalAlterConfigsRequest<'a>,
) -> (GuardedRecords, IncrementalAlterConfigsResponse<'a>) {
    let alterations = request.resources.iter().map(|resource| Alteration {
        kind: resource.resource_type,
        name: resource.resource_name.clone(),
        replaces: false,
        edits: resource.configs.iter().map(raw_edit).collect(),
    });
    let (records, outcomes) = decide(view, alterations.collect(), request.validate_only);
    let responses = outcomes.into_iter().map(Into::into).collect();
    (records, IncrementalAlterConfigsResponse { responses, ..IncrementalAlterConfigsResponse::default() })
}

/// Wire code of the SET operation.
const SET: i8 = 0;

/// One config edit of a request, with its operation code not yet validated.
struct RawEdit<'r> {
    name: &'r str,
    operation: i8,
    value: Option<&'r str>,
}

fn raw_edit<'r>(config: &'r incremental_alter_configs_request::AlterableConfig<'_>) -> RawEdit<'r> {
    RawEdit { name: &config.name, operation: config.config_operation, value: config.value.as_deref() }
}

/// The requested changes to one resource.
struct Alteration<'a, 'r> {
    /// Resource type code.
    kind: i8,
    name: Str<'a>,
    /// Whether keys that are not listed revert to their defaults.
    replaces: bool,
    edits: Vec<RawEdit<'r>>,
}

impl<'r> Alteration<'_, 'r> {
    /// Returns the edits, or the first unknown operation code.
    fn edits(&self) -> Result<Vec<Edit<'r>>, i8> {
        let edit = |raw: &RawEdit<'r>| {
            let operation = Operation::from_code(raw.operation).ok_or(raw.operation)?;
            Ok(Edit { name: raw.name, operation, value: raw.value })
        };
        self.edits.iter().map(edit).collect()
    }
}

/// The result for one resource, common to both response types.
struct AlterOutcome<'a> {
    /// Resource type code.
    kind: i8,
    /// Resource name.
    name: Str<'a>,
    /// The error, whose code is NONE on success.
    error: ApiError,
}

macro_rules! impl_from_outcome {
    ($responses:ident) => {
        impl<'a> From<AlterOutcome<'a>> for $responses::AlterConfigsResourceResponse<'a> {
            fn from(outcome: AlterOutcome<'a>) -> Self {
                Self {
                    error_code: outcome.error.code.0,
                    error_message: outcome.error.message,
                    resource_type: outcome.kind,
                    resource_name: outcome.name,
                }
            }
        }
    };
}

impl_from_outcome!(alter_configs_response);
impl_from_outcome!(incremental_alter_configs_response);

fn decide<'a>(
    view: GuardedView<'_>,
    alterations: Vec<Alteration<'a, '_>>,
    validate_only: bool,
) -> (GuardedRecords, Vec<AlterOutcome<'a>>) {
    let duplicates = Duplicates::of(alterations.iter().map(|alteration| (alteration.kind, &alteration.name)));
    let copies = Copies::default();
    let mut checks = view.config_checks();
    let mut records = GuardedRecords::default();

    let mut outcomes = Vec::with_capacity(alterations.len());
    for alteration in &alterations {
        let result = if duplicates.contains((alteration.kind, &alteration.name)) {
            Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Each resource must appear at most once."))
        } else {
            resource::alter(view, alteration, &copies, &mut checks, &mut records)
        };
        let error = result.err().unwrap_or(ApiError::code(ErrorCode::NONE));
        outcomes.push(AlterOutcome { kind: alteration.kind, name: alteration.name.clone(), error });
    }
    records.clear_elr(view.features());

    // The records must fit into one batch. Otherwise the valid resources fail too.
    if let Err(error) = check_records(&records) {
        records.clear();
        for outcome in outcomes.iter_mut().filter(|outcome| outcome.error.code == ErrorCode::NONE) {
            outcome.error = error.clone();
        }
    }

    if validate_only {
        records.clear();
    }
    (records, outcomes)
}

#[cfg(test)]
mod tests;
