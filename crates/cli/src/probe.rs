//! Lets the advice on a failure read from the cluster that the command has connected to.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_client::Client;

use crate::connect::Connection;

/// The longest wait for a response that only improves the advice.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1500);

static REACHED: OnceLock<Reached> = OnceLock::new();

/// The first cluster whose bootstrap server has responded.
pub(crate) struct Reached {
    pub(crate) connection: Connection,
    /// The address of that server, if it is a controller's listener.
    pub(crate) controller: Option<String>,
}

/// Records that `server`, one of the bootstrap servers of `connection`, has responded.
pub(crate) fn remember(connection: &Connection, server: &milena_client::Connection) {
    let is_controller = server.versions().iter().any(|(api, _)| api == milena_protocol::ApiKey::BROKER_HEARTBEAT);
    let controller = is_controller.then(|| server.address().to_owned());
    REACHED.get_or_init(|| Reached { connection: connection.clone(), controller });
}

pub(crate) fn reached() -> Option<&'static Reached> {
    REACHED.get()
}

/// Blocks while `work` runs with a new client. That asks the bootstrap server, and queues behind no unanswered request.
pub(crate) fn run<T: Send>(work: impl FnOnce(Client) -> LocalBoxFuture<'static, Option<T>> + Send) -> Option<T> {
    let builder = reached()?.connection.builder();
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let found = runtime.block_on(async { work(builder.build().ok()?).await });
        // A name lookup may still block.
        runtime.shutdown_background();
        found
    };
    // The caller may be inside a runtime.
    std::thread::scope(|scope| scope.spawn(run).join().ok()?)
}
