//! A place through which a monitor reaches a component that starts later.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// A shared, weak reference that is empty until its component exists.
pub struct Slot<T>(Arc<Mutex<Weak<T>>>);

impl<T> Slot<T> {
    /// Replaces the component of an earlier start.
    pub fn set(&self, component: Weak<T>) {
        *self.0.lock() = component;
    }

    /// The component, while it lives.
    pub fn get(&self) -> Option<Arc<T>> {
        self.0.lock().upgrade()
    }
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
