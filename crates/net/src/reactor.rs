//! A reactor: the loop that accepts connections and starts their tasks. In production it has a thread and a runtime of its own.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime, RuntimeMetrics};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::accept::{self, Accepted};
use crate::client::{Client, MoveQueues};
use crate::connection::Connection;
use crate::handshake::{Established, Handshakes};
use crate::limits::lock;
use crate::listener_set::{ListenerSet, NewListener};
use crate::state::{ReactorState, ServerState};
use crate::stream::Stream;
use crate::{Service, round};

/// The inputs of a reactor.
pub(crate) struct ReactorSetup<S: Service> {
    pub(crate) index: usize,
    pub(crate) shared: Arc<ServerState>,
    pub(crate) service: Arc<S>,
    /// Listeners that this reactor accepts from.
    pub(crate) listeners: Vec<NewListener>,
    pub(crate) all_listeners: Arc<ListenerSet>,
    /// Connections assigned to this reactor.
    pub(crate) accepted: mpsc::Receiver<Accepted>,
    /// The senders to `accepted` of all reactors.
    pub(crate) queues: Arc<[mpsc::Sender<Accepted>]>,
    /// Connections that come from other reactors.
    pub(crate) moved: mpsc::UnboundedReceiver<Box<Client<S>>>,
    pub(crate) move_queues: MoveQueues<S>,
}

/// A running reactor.
pub(crate) struct ReactorHandle {
    /// Takes the shutdown timeout.
    stop: Option<oneshot::Sender<Duration>>,
    /// Closed when the reactor has exited.
    exited: oneshot::Receiver<()>,
    thread: Option<JoinHandle<()>>,
}

impl<S: Service> ReactorSetup<S> {
    /// Runs the reactor on a new thread. Returns once its runtime is built.
    #[allow(clippy::disallowed_methods, reason = "the simulator uses `spawn_local`")]
    pub(crate) fn spawn_thread(self) -> io::Result<ReactorHandle> {
        let ((stop, stopped), (running, exited)) = (oneshot::channel(), oneshot::channel());
        let (built, result) = std::sync::mpsc::sync_channel(1);
        let thread = thread::Builder::new().name(format!("reactor-{}", self.index)).spawn(move || {
            let _running = running;
            match runtime() {
                Ok(runtime) => {
                    lock(&self.shared.load).add(runtime.handle());
                    let _ = built.send(Ok(()));
                    runtime.block_on(self.run(stopped, Some(runtime.metrics())));
                }
                Err(error) => drop(built.send(Err(error))),
            }
        })?;
        result.recv().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))?;
        Ok(ReactorHandle { stop: Some(stop), exited, thread: Some(thread) })
    }

    /// Runs the reactor as a local task of the calling thread.
    pub(crate) fn spawn_local(self) -> ReactorHandle {
        let ((stop, stopped), (running, exited)) = (oneshot::channel(), oneshot::channel());
        tokio::task::spawn_local(async move {
            let _running = running;
            self.run(stopped, None).await;
        });
        ReactorHandle { stop: Some(stop), exited, thread: None }
    }

    /// Returns when the server has stopped and all connections are closed.
    async fn run(mut self, mut stopped: oneshot::Receiver<Duration>, runtime: Option<RuntimeMetrics>) {
        // A simulator's thread may have run another reactor before.
        round::begin();
        let state = Rc::new(ReactorState::new(Arc::clone(&self.shared), self.index, runtime));
        let mut loops = JoinSet::new();
        loops.spawn_local(Rc::clone(&state).run_sweeps());
        let mut acceptors = JoinSet::new();
        let mut handshakes = Handshakes::new(self.shared.config.authentication_timeout);
        let timeout = loop {
            for NewListener { listener, removal, port_guard } in self.listeners.drain(..) {
                let accept = accept::run(listener, removal.clone(), Arc::clone(&self.shared), Arc::clone(&self.queues));
                acceptors.spawn_local(async {
                    let was_removed = tokio::select! { biased; () = removal.wait() => true, () = accept => false };
                    drop(port_guard);
                    was_removed
                });
            }
            tokio::select! {
                biased;
                timeout = &mut stopped => break timeout.unwrap_or_default(),
                Some(_) = loops.join_next() => self.service.reactor_failed(),
                Some(was_removed) = acceptors.join_next() => if !was_removed.unwrap_or(false) {
                    self.service.reactor_failed();
                },
                () = self.all_listeners.added() => self.listeners = self.all_listeners.take_new(),
                Some(client) = self.moved.recv() => self.spawn(&state, client.arrive(self.index)),
                Some(established) = handshakes.next() => self.serve(&state, Ok(established)),
                Some(accepted) = self.accepted.recv() => self.admit(accepted, &state, &mut handshakes),
            }
        };
        acceptors.shutdown().await;
        self.moved.close();
        while let Some(client) = self.moved.recv().await {
            self.spawn(&state, client.arrive(self.index));
        }
        // Dropping the set would count as the removal of its listeners, and a sweep would close their connections.
        let _all_listeners = Arc::clone(&self.all_listeners);
        drop((self, handshakes));
        state.drain(timeout).await;
        loops.shutdown().await;
    }

    /// Begins a connection's TLS handshake, or serves it.
    fn admit(&self, accepted: Accepted, state: &Rc<ReactorState>, handshakes: &mut Handshakes) {
        if let Some(delay) = self.service.reject_after(&accepted.peer) {
            return drop(tokio::task::spawn_local(async move {
                tokio::time::sleep(delay).await;
                drop(accepted);
            }));
        }
        let Accepted { socket, peer, permit, removal, admission } = accepted;
        let listener = self.shared.security.listener(&peer.listener).expect("a bound listener has valid settings");
        let accepted = Stream::new(socket).map(|socket| Accepted { socket, peer, permit, removal, admission });
        match (accepted, listener.and_then(|listener| listener.tls())) {
            (Ok(accepted), Some(tls)) => handshakes.begin(accepted, tls, Arc::clone(&self.service)),
            (accepted, _) => self.serve(state, accepted.map(|accepted| (accepted, None))),
        }
    }

    fn serve(&self, state: &Rc<ReactorState>, established: io::Result<Established>) {
        self.spawn(state, established.and_then(|it| Client::connect(Arc::clone(&self.service), it)));
    }

    fn spawn(&self, state: &Rc<ReactorState>, client: io::Result<Client<S>>) {
        match client {
            Ok(client) => Connection::spawn(client, Rc::clone(state), Arc::clone(&self.move_queues)),
            Err(error) => tracing::error!("cannot set up a connection: {error}"),
        }
    }
}

impl ReactorHandle {
    /// Starts the shutdown, unless it has started already. Requests in flight have `timeout` to finish.
    pub(crate) fn request_stop(&mut self, timeout: Duration) {
        let _ = self.stop.take().map(|stop| stop.send(timeout));
    }

    pub(crate) async fn exited(&mut self) {
        let _ = (&mut self.exited).await;
    }

    /// Blocks until the reactor's thread has exited, if it has one.
    pub(crate) fn join(self) {
        if self.thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("a network thread has panicked");
        }
    }
}

/// Builds a reactor's runtime.
fn runtime() -> io::Result<LocalRuntime> {
    let mut builder = Builder::new_current_thread();
    builder.enable_io().enable_time().thread_name("reader").max_blocking_threads(crate::prefetch::MAX_THREADS);
    builder.on_thread_unpark(round::begin).build_local(LocalOptions::default())
}
