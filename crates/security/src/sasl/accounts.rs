//! A node's SCRAM users and delegation tokens, and their revocation.
//!
//! A login gets its [`Revocation`] together with the credential. So one that is still in progress cannot miss a deletion,
//! and a user that is created again does not revive the sessions of the deleted one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::{ScramAccount, ScramLookup, ScramMechanism, ScramName};

/// Signals to the sessions of one account that it was revoked.
#[derive(Debug, Clone, Default)]
pub struct Revocation(Arc<SetOnce<()>>);

impl Revocation {
    /// Whether the account was revoked.
    #[inline]
    pub fn has_happened(&self) -> bool {
        self.0.initialized()
    }

    /// Completes when the account is revoked.
    pub async fn wait(&self) {
        self.0.wait().await;
    }
}

/// The accounts that all listeners of a node share. A reactor never takes their lock.
#[derive(Default)]
pub struct Accounts(Mutex<State>);

#[derive(Default)]
struct State {
    lookup: Option<Box<ScramLookup>>,
    /// These two have only accounts that exist, so the metadata bounds them.
    credentials: BTreeMap<(i8, String), Revocation>,
    tokens: BTreeMap<String, Revocation>,
}

impl Accounts {
    pub(crate) fn set(&self, lookup: Box<ScramLookup>) {
        self.0.lock().lookup = Some(lookup);
    }

    pub(super) fn find(&self, scram: ScramMechanism, name: ScramName<'_>) -> Option<ScramAccount> {
        self.0.lock().lookup.as_ref()?(scram, name)
    }

    /// Finds the account for a session that outlasts the check of its password.
    pub(super) fn watch(&self, scram: ScramMechanism, name: ScramName<'_>) -> Option<(ScramAccount, Revocation)> {
        let mut state = self.0.lock();
        let account = state.lookup.as_ref()?(scram, name)?;
        let revocation = match name {
            ScramName::User(user) => state.credentials.entry((scram.id(), user.to_owned())).or_default(),
            ScramName::Token(id) => state.tokens.entry(id.to_owned()).or_default(),
        };
        Some((account, revocation.clone()))
    }

    pub(crate) fn revoke(&self, credentials: &BTreeSet<(i8, String)>, tokens: &BTreeSet<String>) {
        let mut state = self.0.lock();
        let mut revoked = Vec::from_iter(credentials.iter().filter_map(|key| state.credentials.remove(key)));
        revoked.extend(tokens.iter().filter_map(|id| state.tokens.remove(id)));

        for Revocation(signal) in revoked {
            signal.set(()).expect("it is set only when it leaves the map");
        }
    }
}
