//! The certificates that the broker uses, and those of the controllers, which a client cannot reach.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_api::{OwnedRequest, RequestError, frame};
use milena_metadata::Image;
use milena_net::Outgoing;
use milena_protocol::messages::describe_log_dirs_response::{CertificateUse, DescribeLogDirsResponse};
use milena_rpc::{Connector, server_certificates};
use milena_security::UsedCertificate;
use milena_types::BrokerId;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::handlers::services::Reporters;

/// A controller that is down has a finding of its own.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Held by the thread that makes the handshakes, so that many requests cannot start many threads.
static HANDSHAKES: Mutex<()> = Mutex::const_new(());

pub(super) async fn serve(request: OwnedRequest, reporters: Reporters) -> Result<Outgoing, RequestError> {
    let env = reporters.storage.env();
    let config = Arc::clone(&reporters.metadata.config());
    let now = env.now_ms() / 1000;

    let own = env.security().certificates().into_iter();
    let mut certificates = Vec::from_iter(own.map(|(purpose, it)| describe(config.node_id(), purpose, &it, now)));

    let listener = config.controller_listener_names().first().cloned().unwrap_or_default();
    let controllers = controllers(&reporters.metadata.image(), &listener);
    let connector = env.controller_connector();
    if !controllers.is_empty() && connector.security().is_ok_and(|security| security.tls.is_some()) {
        // The threads of requests have no sockets.
        let turn = HANDSHAKES.lock().await;
        let task = env.spawn_networked("certificates", async move |_| {
            let _turn = turn;
            presented(connector, controllers).await
        });
        if let Ok(task) = task {
            let presented = task.stop().await.unwrap_or_default();
            certificates.extend(presented.iter().map(|(id, it)| describe(*id, listener.clone(), it, now)));
        }
    }

    frame(|out| request.call().respond(out, &DescribeLogDirsResponse { certificates, ..Default::default() }))
}

/// The addresses of the controllers that are no brokers. The others report their own certificates.
fn controllers(image: &Image, listener: &str) -> Vec<(BrokerId, String, u16)> {
    let mut addresses = Vec::new();
    for controller in image.cluster().controllers().filter(|it| image.cluster().broker(it.id).is_none()) {
        let endpoint = controller.listeners.iter().find(|it| it.name.eq_ignore_ascii_case(listener));
        addresses.extend(endpoint.map(|it| (controller.id, it.host.clone(), it.port)));
    }
    addresses
}

async fn presented(
    connector: Arc<dyn Connector>,
    controllers: Vec<(BrokerId, String, u16)>,
) -> Vec<(BrokerId, UsedCertificate)> {
    let handshakes = controllers.iter().map(async |(id, host, port)| {
        let chain = timeout(HANDSHAKE_TIMEOUT, server_certificates(&*connector, host, *port)).await;
        chain.into_iter().flatten().flatten().map(|certificate| (*id, certificate))
    });
    join_all(handshakes).await.into_iter().flatten().collect()
}

fn describe(node: BrokerId, purpose: String, certificate: &UsedCertificate, now: i64) -> CertificateUse<'static> {
    CertificateUse {
        node_id: node.0,
        purpose: purpose.into(),
        subject: certificate.subject.clone().into(),
        is_authority: certificate.is_authority,
        not_after_ms: certificate.validity.end() * 1000,
        problem: certificate.problem(now).unwrap_or_default().into(),
        is_valid: certificate.validity.contains(&now),
    }
}
