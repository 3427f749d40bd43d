//! SASL re-authentication (KIP-368). On the simulated clock, no stall can deliver a request after its session's end.

use std::time::Duration;

use milena_client::admin::ScramMechanism;
use milena_client::protocol::messages::MetadataRequest;
use milena_client::{Client, Target};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn the_client_renews_its_session_on_the_same_connection() {
    milena_sim::run(0, |sim| {
        let settings = [
            ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"),
            ("inter.broker.listener.name", "PLAINTEXT"),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("listener.name.plaintext.plain.sasl.jaas.config", &format!("{PLAIN} user_admin=a-secret;")),
            ("listener.name.plaintext.scram-sha-512.sasl.jaas.config", &format!("{SCRAM};")),
            ("connections.max.reauth.ms", "5000"),
        ];
        sim.add_node("node", &settings);
        sim.start_node("node");
        sim.await_running("node");
        sim.block_on(async |clients| {
            let log_in = |mechanism: &str, module: &str| {
                let jaas = format!("{module} username=admin password=a-secret;");
                let settings = [
                    ("security.protocol", "SASL_PLAINTEXT"),
                    ("sasl.mechanism", mechanism),
                    ("sasl.jaas.config", &jaas),
                ];
                clients.build(Client::builder().properties(settings).unwrap())
            };
            let admin = log_in("PLAIN", PLAIN).admin();
            admin.set_scram_credential("admin", ScramMechanism::Sha512, "a-secret", 4096).await.unwrap();
            let client = log_in("SCRAM-SHA-512", SCRAM);
            assert!(!format!("{client:?}").contains("a-secret"));

            let connection = client.connection(Target::Any).await.unwrap();
            let request = MetadataRequest::default();
            // This outlasts three sessions.
            for _ in 0..32 {
                tokio::time::sleep(Duration::from_millis(500)).await;
                let first = connection.send(&request, 12, TIMEOUT).await.unwrap();
                let second = connection.send(&request, 12, TIMEOUT).await.unwrap();
                first.await.unwrap();
                second.await.unwrap();
            }
        });
    });
}
