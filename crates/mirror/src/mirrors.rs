//! Starts and stops the threads of a broker's mirrors. Without a mirror there is none.

mod metrics;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_config::mirror::Mirror;
use milena_metadata::{ConfigResource, Delta};
use milena_runtime::Task;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::context::Context;
use crate::copy;
use crate::host::Host;
use crate::status::Status;

/// The mirrors of a broker. They do nothing before [`start`](Self::start).
#[derive(Default)]
pub struct Mirrors(Mutex<Option<Running>>);

struct Running {
    host: Arc<Host>,
    mirrors: BTreeMap<String, Threads>,
    /// Each thread holds a sender until it ends. Nothing is sent.
    alive: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

/// Dropping a task stops it.
struct Threads {
    status: Arc<Status>,
    copy: Option<Task>,
    /// With the time of its start.
    sync: Option<(Task, i64)>,
}

impl Mirrors {
    /// Starts the mirrors that the metadata has.
    pub fn start(self: &Arc<Self>, host: Host) {
        host.env.metrics().register(Arc::clone(self));
        let mut running = self.0.lock();
        let running =
            running.insert(Running { host: Arc::new(host), mirrors: BTreeMap::new(), alive: mpsc::channel(1) });
        running.configure();
        running.wake();
    }

    /// Applies a change of the metadata, once its image is visible.
    pub fn follow(&self, delta: &Delta) {
        let Some(running) = &mut *self.0.lock() else { return };
        if delta.configs.contains(&ConfigResource::default_broker()) {
            running.configure();
        }
        let topics = &delta.topics;
        if !(delta.configs.is_empty()
            && delta.brokers.is_empty()
            && topics.changed.is_empty()
            && topics.deleted.is_empty())
        {
            running.wake();
        }
    }

    /// Looks for replicas that were created after their metadata was applied.
    pub fn rescan(&self) {
        self.0.lock().iter_mut().for_each(Running::wake);
    }

    /// Returns when no mirror writes to a log any more.
    pub async fn stop(&self) {
        let Some(Running { mirrors, alive: (sender, mut ended), .. }) = self.0.lock().take() else { return };
        drop((mirrors, sender));
        ended.recv().await;
    }
}

impl Running {
    fn configure(&mut self) {
        let image = self.host.metadata.image();
        let mut all = image.configs().cluster().map(Mirror::all).unwrap_or_default();
        all.retain(|_, mirror| !mirror.cluster_id.is_empty());
        self.mirrors
            .retain(|name, it| all.get(name).is_some_and(|new| new.cluster_id == it.status.mirror().cluster_id));
        for (name, mirror) in all {
            match self.mirrors.get(&name) {
                Some(threads) => threads.status.configure(mirror),
                None => {
                    _ = self
                        .mirrors
                        .insert(name, Threads { status: Arc::new(Status::new(mirror)), copy: None, sync: None })
                }
            }
        }
    }

    fn wake(&mut self) {
        let Self { host, mirrors, alive: (alive, _) } = self;
        for Threads { status, copy, sync } in mirrors.values_mut() {
            status.changed.notify_one();
            if copy.is_none() {
                *copy = spawn("mirror-copy", host, status, alive, copy::run);
            }
            if host.sync_broker() != Some(host.metadata.node.id) {
                *sync = None;
            } else if sync.is_none() {
                *status.sync.lock() = None;
                *sync = spawn("mirror-sync", host, status, alive, crate::sync::run).map(|it| (it, host.env.now_ms()));
            }
        }
    }
}

fn spawn(
    name: &str,
    host: &Arc<Host>,
    status: &Arc<Status>,
    alive: &mpsc::Sender<()>,
    run: impl AsyncFnOnce(&Context) + Send + 'static,
) -> Option<Task> {
    let context = Context::new(Arc::clone(host), Arc::clone(status));
    let alive = alive.clone();
    let started = host.env.spawn_networked(name, |shutdown| async move {
        shutdown.unless_requested(run(&context)).await;
        drop((context, alive));
    });
    let failed = |error: &_| tracing::error!(%error, "a mirror's thread can't be started; the next change of a topic retries it");
    started.inspect_err(failed).ok()
}
