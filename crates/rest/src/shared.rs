//! What the routes share, and the count of requests that a shutdown waits for.

use std::sync::Arc;
use std::time::Duration;

use milena_http::Request;
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

use crate::logins::Login;
use crate::resources::Workers;
use crate::{Metrics, Options};

/// Every request is answered within this time.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// One thread parses large bodies, so that a flood leaves the other cores to the broker.
const PARSERS: usize = 1;
/// These also wait for the registry.
const ENCODERS: usize = 2;

/// A request whose caller is known.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) login: &'a Arc<Login>,
    pub(crate) request: &'a Request,
    pub(crate) received: Instant,
}

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) parsers: Workers,
    pub(crate) encoders: Workers,
    activity: Mutex<Activity>,
    is_idle: Condvar,
}

#[derive(Default)]
struct Activity {
    in_progress: usize,
    is_stopping: bool,
}

/// Keeps a shutdown waiting.
pub(crate) struct InProgress(Arc<Shared>);

impl Drop for InProgress {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.in_progress -= 1;
        if activity.in_progress == 0 {
            self.0.is_idle.notify_all();
        }
    }
}

impl Shared {
    pub(crate) fn new(options: Options, metrics: Arc<Metrics>) -> Arc<Self> {
        let (parsers, encoders) = (Workers::new(PARSERS), Workers::new(ENCODERS));
        Arc::new(Self { options, metrics, parsers, encoders, activity: Mutex::default(), is_idle: Condvar::new() })
    }

    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        self.activity.lock().in_progress += 1;
        InProgress(Arc::clone(self))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.activity.lock().is_stopping
    }

    /// Blocks until nothing is in progress.
    pub(crate) fn drain(&self) {
        let mut activity = self.activity.lock();
        activity.is_stopping = true;
        self.is_idle.wait_while_for(&mut activity, |activity| activity.in_progress > 0, TIMEOUT);
    }
}
