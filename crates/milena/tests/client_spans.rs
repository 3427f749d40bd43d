//! The client's tracing spans. The subscriber is global, so this test has its own process.

use milena::testing::Broker;
use milena_client::Client;
use tracing_subscriber::fmt::format::FmtSpan;

#[tokio::test]
async fn calls_connections_and_producers_have_identifying_spans() {
    milena_testkit::wait::arm_watchdog();

    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_env_filter("milena_client=debug").with_span_events(FmtSpan::NEW);
    subscriber.with_writer(log.reopen().unwrap()).init();
    let broker = Broker::start();
    let address = broker.bootstrap_servers();
    let client = Client::builder().bootstrap_servers(&address).build().unwrap();
    client.admin().describe_cluster().await.unwrap();
    let _producer = client.producer().transactional_id("shop").build().unwrap();
    let reported = std::fs::read_to_string(&log).unwrap();
    let connection = format!(r#"connection{{address="{address}"}}"#);
    for span in [r#"call{api="DescribeCluster" target=Any}"#, &connection, r#"producer{transactional_id="shop"}"#] {
        assert!(reported.contains(span), "{span}: {reported}");
    }
}
