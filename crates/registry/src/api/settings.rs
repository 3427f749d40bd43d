//! `/config` and `/mode`.

use serde_json::Value;

use super::Call;
use super::access::REGISTRY;
use crate::error::{ApiError, Code, Result};
use crate::json::{Fields, Object, Writer};
use crate::metadata::Metadata;
use crate::request::SettingsRoute;
use crate::rights::Action;
use crate::settings::{LEVEL, Mode, parse_level};
use crate::state::{Changes, Entry};
use crate::subject::{validate_scope, validate_subject};

/// Limit on the names in the warning about dropped settings.
const MAX_LOGGED_SETTINGS: usize = 20;

impl Call<'_> {
    pub(super) fn dispatch_settings(
        &self,
        scope: &str,
        route: SettingsRoute,
        changes: &mut Changes<'_>,
    ) -> Result<String> {
        let action = match route {
            SettingsRoute::GetConfig | SettingsRoute::GetMode => Action::ReadConfig,
            SettingsRoute::SetConfig | SettingsRoute::DeleteConfig => Action::AlterConfig,
            SettingsRoute::SetMode | SettingsRoute::DeleteMode => Action::AlterMode,
        };
        self.authorize(action, scope)?;
        let inherits = scope.is_empty() || (action == Action::ReadConfig && self.request.flag("defaultToGlobal"));
        let absent =
            |code: Code, name| code.error(format!("Subject '{scope}' does not have subject-level {name} configured"));
        match route {
            SettingsRoute::GetConfig => {
                self.config(scope, inherits).ok_or_else(|| absent(Code::NoConfig, "compatibility"))
            }
            SettingsRoute::GetMode => self.mode(scope, inherits).ok_or_else(|| absent(Code::NoMode, "mode")),
            SettingsRoute::SetConfig => self.set_config(scope, changes),
            SettingsRoute::SetMode => self.set_mode(scope, changes),
            SettingsRoute::DeleteConfig => {
                let old = self.config(scope, inherits).ok_or_else(|| ApiError::no_subject(scope))?;
                self.replace_config(scope, None, changes)?;
                Ok(old)
            }
            SettingsRoute::DeleteMode => {
                let old = self.mode(scope, inherits).ok_or_else(|| ApiError::no_subject(scope))?;
                changes.set_mode(scope, None);
                Ok(old)
            }
        }
    }

    fn config(&self, scope: &str, inherits: bool) -> Option<String> {
        let config = if inherits { &self.state.config(scope) } else { self.state.own_config(scope)? };
        Some(Writer::new().fields(config).finish())
    }

    fn mode(&self, scope: &str, inherits: bool) -> Option<String> {
        Some(render_mode(if inherits { self.state.mode(scope) } else { self.state.own_mode(scope)? }))
    }

    fn set_config(&self, scope: &str, changes: &mut Changes<'_>) -> Result<String> {
        validate_scope(scope)?;
        let mut body = self.request.body()?;
        let update = parse_config(&mut body)?;
        let echo = Writer::new().fields(&update).finish();
        let mut config = self.state.own_config(scope).cloned().unwrap_or_default();
        for (name, value) in update {
            match value.as_str().filter(|_| name == "compatibility") {
                Some(level) => config.insert(LEVEL.into(), parse_level(level)?.name.into()),
                None => config.insert(name, value),
            };
        }
        self.replace_config(scope, Some(&config).filter(|config| !config.is_empty()), changes)?;
        warn_of_dropped(scope, &body.remaining());
        Ok(echo)
    }

    fn replace_config(&self, scope: &str, config: Option<&Object>, changes: &mut Changes<'_>) -> Result<()> {
        // An alias redirects the writes and deletions of other callers, who may have more rights.
        if config.and_then(|new| new.get("alias")) != self.state.own_config(scope).and_then(|old| old.get("alias")) {
            self.authorize(Action::AlterConfig, REGISTRY)?;
        }
        self.check_writable(scope)?;
        changes.set_config(scope, config)
    }

    fn set_mode(&self, scope: &str, changes: &mut Changes<'_>) -> Result<String> {
        validate_scope(scope)?;
        let mode = Mode::parse(&self.request.body()?.string("mode")?.unwrap_or_default())?;
        if mode == Mode::Import {
            // An import chooses ids, which all subjects of the context share.
            self.authorize(Action::AlterMode, REGISTRY)?;
            if self.state.mode(scope) != Mode::Import && !self.request.flag("force") {
                let entries = self.state.versions_in_scope(scope);
                if entries.iter().any(Entry::is_live) {
                    return Err(Code::NotPermitted.error("Cannot import beside existing subjects without force=true."));
                }
                self.check_unreferenced(&entries)?;
                changes.clear(scope, &entries);
            }
        }
        changes.set_mode(scope, Some(mode));
        Ok(render_mode(mode))
    }
}

fn render_mode(mode: Mode) -> String {
    Writer::new().string("mode", mode.name()).finish()
}

/// Tools send the settings of later releases and rule sets, and expect 200. Only the log shows that they have no effect.
fn warn_of_dropped(scope: &str, dropped: &Object) {
    if !dropped.is_empty() {
        let settings: Vec<_> = dropped.keys().take(MAX_LOGGED_SETTINGS).map(|name| format!("{name:.100}")).collect();
        tracing::warn!(subject = ?scope, ?settings, "the registry has dropped settings that it does not support");
    }
}

/// Takes the known fields of a config update.
fn parse_config(body: &mut Fields) -> Result<Object> {
    let mut update = Object::new();
    let mut set = |name: &str, value: Value| update.insert(name.into(), value);
    let alias = body.string("alias")?;
    if let Some(alias) = alias.as_ref().filter(|alias| !alias.is_empty()) {
        validate_subject(alias)?;
    }
    set("alias", alias.into());
    for name in ["normalize", "validateFields", "validateNewSchemas", "validateRules"] {
        set(name, body.boolean(name)?.into());
    }
    for name in ["compatibility", "compatibilityGroup"] {
        set(name, body.string(name)?.into());
    }
    let policy = body.string("compatibilityPolicy")?.map(|policy| policy.to_ascii_uppercase());
    if !matches!(policy.as_deref(), None | Some("STRICT" | "LENIENT")) {
        return Err(Code::InvalidLevel.error("Invalid compatibility policy. Valid values are STRICT, LENIENT."));
    }
    set("compatibilityPolicy", policy.into());
    for name in ["defaultMetadata", "overrideMetadata"] {
        set(name, Metadata::take(body, name)?.as_ref().map(Metadata::to_json).into());
    }
    Ok(Fields(update).remaining())
}
