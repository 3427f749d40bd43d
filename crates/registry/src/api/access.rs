//! Checks the caller's rights and the mode.

use std::collections::BTreeSet;

use super::Call;
use crate::error::{Code, Result};
use crate::rights::Action;
use crate::settings::Mode;
use crate::state::Entry;
use crate::subject::{context_of, is_context};

/// The scope of actions that reach beyond one subject.
pub(super) const REGISTRY: &str = "";

impl<'a> Call<'a> {
    pub(super) fn allows(&self, action: Action, scope: &str) -> bool {
        self.rights.allows(action, (!is_context(scope)).then_some(scope))
    }

    pub(super) fn authorize(&self, action: Action, scope: &str) -> Result<()> {
        if self.allows(action, scope) {
            return Ok(());
        }
        let verb = match action {
            Action::List => "list",
            Action::Read => "read",
            Action::Register => "register a schema in",
            Action::Delete => "delete from",
            Action::ReadConfig => "read the settings of",
            Action::AlterConfig => "change the config of",
            Action::AlterMode => "change the mode of",
        };
        let resource = if is_context(scope) { "the registry".into() } else { format!("subject '{scope}'") };
        Err(Code::Forbidden.error(format!("Not authorized to {verb} {resource}.")))
    }

    /// Whether the caller may read the subject of `entry`, or of a schema that needs `entry`.
    pub(super) fn may_read(&self, entry: Entry<'a>) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = Vec::new();
        let mut current = entry;
        while !self.allows(Action::Read, current.subject) {
            pending.extend(self.state.referrers(current).filter(|referrer| seen.insert(referrer.key())));
            let Some(next) = pending.pop() else { return false };
            current = next;
        }
        true
    }

    /// Authorizes reading a version. A caller without the right does not learn whether it exists.
    pub(super) fn authorize_version(&self, subject: &str, found: Option<Entry<'a>>) -> Result<()> {
        if found.is_some_and(|entry| self.may_read(entry)) { Ok(()) } else { self.authorize(Action::Read, subject) }
    }

    pub(super) fn check_writable(&self, scope: &str) -> Result<()> {
        if !matches!(self.state.mode(scope), Mode::ReadOnly | Mode::ReadOnlyOverride) {
            return Ok(());
        }
        let name =
            if is_context(scope) { format!("Context '{}'", context_of(scope)) } else { format!("Subject '{scope}'") };
        Err(Code::NotPermitted.error(format!("{name} is in read-only mode.")))
    }
}
