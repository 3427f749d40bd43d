//! Client quotas (KIP-546).

use std::collections::BTreeMap;

use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use milena_protocol::messages::describe_client_quotas_request::{ComponentData, DescribeClientQuotasRequest};

use super::Admin;
use crate::call::Target;
use crate::error::{Error, check};

/// Whom a quota applies to: names by entity type, with `None` for the type's default. The types are `user`,
/// `client-id`, both of those, or `ip`.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

/// Quota values by key, such as `producer_byte_rate`.
pub type Quotas = BTreeMap<String, f64>;

const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;

impl Admin {
    /// Lists the quotas of the entities that have all parts of `filter`. An empty filter selects every entity.
    ///
    /// # Errors
    /// When no broker responds, or the request is rejected.
    pub async fn describe_client_quotas(&self, filter: &QuotaEntity) -> Result<BTreeMap<QuotaEntity, Quotas>, Error> {
        let components = filter.iter().map(|(kind, name)| ComponentData {
            entity_type: kind.as_str().into(),
            match_type: if name.is_some() { MATCH_NAME } else { MATCH_DEFAULT },
            r#match: name.as_deref().map(Into::into),
        });
        let request = DescribeClientQuotasRequest { components: components.collect(), strict: false };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let entries = response.entries.iter().flatten().map(|entry| {
                let parts = entry.entity.iter();
                let entity = parts.map(|it| (it.entity_type.to_string(), it.entity_name.as_deref().map(str::to_owned)));
                (
                    entity.collect::<BTreeMap<_, _>>(),
                    entry.values.iter().map(|it| (it.key.to_string(), it.value)).collect::<BTreeMap<_, _>>(),
                )
            });
            Ok(entries.collect::<BTreeMap<_, _>>())
        });
        read.await
    }

    /// Sets quotas of an entity, and deletes those whose value is `None`.
    ///
    /// # Errors
    /// INVALID_REQUEST for an invalid entity, key or value.
    pub async fn alter_client_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(&str, Option<f64>)],
        validate_only: bool,
    ) -> Result<(), Error> {
        let parts = entity.iter().map(|(kind, name)| EntityData {
            entity_type: kind.as_str().into(),
            entity_name: name.as_deref().map(Into::into),
        });
        let ops = changes.iter().map(|&(key, value)| OpData {
            key: key.into(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        });
        let entries = vec![EntryData { entity: parts.collect(), ops: ops.collect() }];
        let request = AlterClientQuotasRequest { entries, validate_only };
        let read = self.client.call(Target::Controller, &request).read(|response| {
            let result = response.entries.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(result.error_code, result.error_message.as_deref())
        });
        read.await
    }
}
