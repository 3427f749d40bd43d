//! The config and the mode that apply to a subject or a context.

use std::borrow::Cow;

use milena_schema::Level;
use serde_json::Value;

use super::State;
use crate::json::Object;
use crate::settings::{LEVEL, Mode};
use crate::subject::{ALL_CONTEXTS, context_of, is_context, qualify, split_subject};

/// `scope` and the scopes that it inherits from, narrowest first.
fn lineage(scope: &str) -> [&str; 3] {
    let name = split_subject(scope).1;
    [scope, &scope[..scope.len() - name.len()], ALL_CONTEXTS]
}

impl State {
    /// The subjects with a config, and then those with a mode.
    pub(crate) fn configured_subjects(&self) -> impl Iterator<Item = &str> {
        self.configs.keys().chain(self.modes.keys()).map(String::as_str).filter(|scope| !is_context(scope))
    }

    pub(crate) fn own_config(&self, scope: &str) -> Option<&Object> {
        self.configs.get(scope)
    }

    /// A config field, from the narrowest scope that has it.
    pub(crate) fn setting(&self, scope: &str, name: &str) -> Option<&Value> {
        lineage(scope).into_iter().find_map(|scope| self.configs.get(scope)?.get(name))
    }

    /// All config fields, including the inherited ones.
    pub(crate) fn config(&self, scope: &str) -> Object {
        let mut config = Object::new();
        for own in lineage(scope).into_iter().rev().filter_map(|scope| self.configs.get(scope)) {
            config.extend(own.clone());
        }
        config.insert(LEVEL.into(), self.level(scope).name.into());
        config
    }

    pub(crate) fn level(&self, scope: &str) -> Level {
        self.setting(scope, LEVEL).and_then(|name| Level::from_name(name.as_str()?)).unwrap_or(Level::DEFAULT)
    }

    /// The subject that serves `subject`. The alias of an alias is not followed, so there are no cycles.
    pub(crate) fn follow_alias<'a>(&self, subject: &'a str) -> Cow<'a, str> {
        match self.configs.get(subject).and_then(|config| config.get("alias")?.as_str()) {
            Some(alias) if !alias.is_empty() && !is_context(subject) => qualify(context_of(subject), alias).into(),
            _ => subject.into(),
        }
    }

    pub(crate) fn own_mode(&self, scope: &str) -> Option<Mode> {
        self.modes.get(scope).copied()
    }

    pub(crate) fn mode(&self, scope: &str) -> Mode {
        let modes = lineage(scope).map(|scope| self.own_mode(scope));
        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or(Mode::ReadWrite)
    }
}
