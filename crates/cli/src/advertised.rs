//! Explains a timeout by an advertised address that cannot be reached. The bootstrap server responds in that case, so the
//! error itself does not show the cause.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::ClientBuilder;
use milena_operations::{abbreviate, doctor};

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

static CLUSTER: OnceLock<ClientBuilder> = OnceLock::new();

/// Records the cluster whose bootstrap server this process has reached.
pub(crate) fn remember(builder: &ClientBuilder) {
    CLUSTER.get_or_init(|| builder.clone());
}

/// Names the brokers that cannot be reached, with a suggested fix. The first call blocks while it checks them.
pub fn diagnosis() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    let builder = CLUSTER.get()?;
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?.block_on(check(builder));
    // The caller may be inside a runtime.
    FOUND.get_or_init(|| std::thread::spawn(run).join().ok()?).clone()
}

async fn check(builder: &ClientBuilder) -> Option<String> {
    // A new client asks the bootstrap server.
    let client = builder.clone().build().ok()?;
    let cluster = tokio::time::timeout(METADATA_TIMEOUT, client.cluster()).await.ok()?.ok()?;
    let checks = cluster.brokers().map(async |broker| {
        let reason = doctor::connect_failure(&broker.host, broker.port).await?;
        Some(format!("{}:{} of broker {} ({reason})", broker.host, broker.port, broker.id))
    });
    let found = Some(abbreviate(join_all(checks).await.into_iter().flatten())).filter(|found| !found.is_empty())?;
    Some(format!(
        "Cannot reach the advertised address {found}. If the broker is running, set its advertised.listeners to an \
         address that clients can reach."
    ))
}
