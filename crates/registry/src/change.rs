//! Describes a write for the audit log. Schemas and metadata stay out, because they may be large or confidential.

use serde_json::{Value, json};

use crate::api::Response;
use crate::request::{Request, Route, SettingsRoute, SubjectRoute};

/// A write that has changed the registry, or has failed.
#[derive(Debug, Clone)]
pub struct Change {
    /// Such as `schema.register`.
    pub action: &'static str,
    /// The qualified subject, or a context. Empty for the whole registry.
    pub scope: String,
    /// The versions or the settings concerned.
    pub details: Value,
    /// The error code of the response, if the write has failed.
    pub error_code: Option<u64>,
    /// Whether a failed write may still be committed.
    pub may_take_effect: bool,
}

impl Change {
    pub(crate) fn new(request: &Request, scope: String, response: &Response, may_take_effect: bool) -> Option<Self> {
        let mut body: Value = response.body.parse().unwrap_or_default();
        let error_code = if response.status >= 400 { body.take()["error_code"].as_u64() } else { None };
        let deleted = |versions: Value| json!({"versions": versions, "permanent": request.flag("permanent")});
        let (action, details) = match request.route {
            Route::Subject(_, SubjectRoute::Register) => {
                ("schema.register", json!({"id": body["id"], "version": body["version"]}))
            }
            Route::Subject(_, SubjectRoute::Delete) => ("schema.delete", deleted(body)),
            Route::Subject(_, SubjectRoute::DeleteVersion(_)) => {
                ("schema.delete", deleted(body.as_i64().map(|version| [version]).into()))
            }
            Route::Settings(_, SettingsRoute::SetConfig) => {
                let values = body.as_object_mut().into_iter().flat_map(|fields| fields.values_mut());
                values.filter(|value| value.is_object()).for_each(|metadata| *metadata = "[hidden]".into());
                ("schema.set_config", body)
            }
            Route::Settings(_, SettingsRoute::SetMode) => ("schema.set_mode", body),
            Route::Settings(_, SettingsRoute::DeleteConfig) => ("schema.delete_config", json!({})),
            Route::Settings(_, SettingsRoute::DeleteMode) => ("schema.delete_mode", json!({})),
            Route::DeleteContext => ("schema.delete_context", json!({})),
            _ => return None,
        };
        Some(Self { action, scope, details, error_code, may_take_effect })
    }
}
