//! The harm that a week has done. A week goes on after harm, so that one kind does not hide another.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

/// The cases of each kind `K`.
pub(crate) struct Harms<K>(RefCell<BTreeMap<K, Vec<String>>>);

impl<K> Default for Harms<K> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<K: Debug + Copy + Ord> Harms<K> {
    pub(crate) fn report(&self, kind: K, detail: impl Display) {
        tracing::info!("{kind:?}: {detail}");
        self.0.borrow_mut().entry(kind).or_default().push(detail.to_string());
    }

    pub(crate) fn kinds(&self) -> Vec<K> {
        self.0.borrow().keys().copied().collect()
    }

    /// The first line of the panic has all kinds, because the list of failing seeds shows only that line.
    pub(crate) fn expect_none(&self, verdict: &str) {
        let harms = self.0.borrow();
        let lines = harms.iter().map(|(kind, cases)| format!("\n  {kind:?}, first of {}: {}", cases.len(), cases[0]));
        assert!(harms.is_empty(), "{verdict}: {:?}{}", self.kinds(), String::from_iter(lines));
    }
}
