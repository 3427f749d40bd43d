//! The collectors of one node.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::Exposition;

/// A component that has metrics.
pub trait Collector: Send + Sync + 'static {
    /// Writes the current values. It may wait for locks.
    fn collect(&self, out: &mut Exposition);
}

/// The collectors of one node. Clones share them. It keeps none alive, so it cannot delay a shutdown.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<Vec<Weak<dyn Collector>>>>);

impl Registry {
    /// Reports `collector` for as long as it lives, and returns it.
    pub fn register<T: Collector>(&self, collector: Arc<T>) -> Arc<T> {
        self.0.lock().push(Arc::<T>::downgrade(&collector));
        collector
    }

    /// Runs all collectors.
    pub fn collect(&self, out: &mut Exposition) {
        self.alive().iter().for_each(|collector| collector.collect(out));
    }

    fn alive(&self) -> Vec<Arc<dyn Collector>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
