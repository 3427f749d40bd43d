//! The back-off and the delay of share groups.

use milena_client::{AcknowledgeType, AcknowledgementMode, Client};

use super::monitoring::{await_metrics, monitored};
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::times::write_aged;
use super::*;

const WAITING: &str = "milena_share_waiting_records";

fn queue(configs: &str) -> (Server, String) {
    let (server, metrics) = monitored(&[("share.coordinator.state.topic.num.partitions", "1")]);
    run(&server, "topic create jobs");
    run(&server, "group reset workers --share --topic jobs --to earliest --execute");
    run(&server, &format!("config set group workers {configs}"));
    await_output(&server, "group describe workers", 0, "record waits");
    (server, metrics)
}

/// Returns the offsets and delivery counts of the next records. The worker fails the job at offset 0.
pub(super) fn work(server: &Server, count: usize) -> Vec<(i64, i16)> {
    work_and_fail(server, count, |offset| offset == 0)
}

fn work_and_fail(server: &Server, count: usize, fails: fn(i64) -> bool) -> Vec<(i64, i16)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::builder().bootstrap_servers(&server.addr().to_string()).build().unwrap();
        let builder = client.share_consumer().group_id("workers").acknowledgement_mode(AcknowledgementMode::Explicit);
        let mut consumer = builder.build().unwrap();
        consumer.subscribe(["jobs"]).unwrap();

        let mut delivered = Vec::new();
        while delivered.len() < count {
            let records = consumer.poll(TIMEOUT).await.unwrap().expect("records");
            for record in &records {
                let kind = if fails(record.offset) { AcknowledgeType::Release } else { AcknowledgeType::Accept };
                consumer.acknowledge(&records, record.offset, kind).unwrap();
                delivered.push((record.offset, records.delivery_count(record.offset).unwrap()));
            }
        }
        consumer.close(TIMEOUT).await.unwrap();
        delivered
    })
}

#[test]
fn a_failed_record_waits_without_workers_and_the_others_pass_it() {
    let (server, metrics) = queue("milena.share.retry.backoff.ms=20ms,20ms,1d");
    produce(&server, "jobs", "failing\n");
    assert_eq!(work(&server, 3), [(0, 1), (0, 2), (0, 3)]);
    await_metrics(&metrics, &[(WAITING, 1)]);

    // More than may be in flight.
    produce(&server, "jobs", &"job\n".repeat(5000));
    assert_eq!(work(&server, 5000), Vec::from_iter((1..=5000).map(|offset| (offset, 1))));
    assert_eq!(run_json(&server, "group describe workers")[0]["retry_backoff_ms"], json!([20, 20, 86_400_000]));
    assert_output(&server, "group describe workers", 0, "waits 20ms, 20ms, 24h, 24h between its 5 deliveries");

    run(&server, "config set group workers milena.share.retry.backoff.ms=0,0,0,1d");
    assert_eq!(work(&server, 1), [(0, 4)]);
    await_metrics(&metrics, &[(WAITING, 1)]);
    run(&server, "topic delete jobs");
    await_metrics(&metrics, &[(WAITING, 0)]);
}

#[test]
fn a_partition_that_waiting_records_stop_is_reported() {
    let (server, _) = queue("milena.share.retry.backoff.ms=1d share.partition.max.record.locks=100");
    produce(&server, "jobs", &"job\n".repeat(100));
    work_and_fail(&server, 100, |_| true);
    assert!(!outcome(&server, "doctor").1.contains("no new record"));

    produce(&server, "jobs", "job\n");

    let reason = "jobs-0 takes no new record: records in their back-off fill share.partition.max.record.locks";
    assert_output(&server, "group describe workers", 0, reason);
    assert!(outcome(&server, "doctor").1.contains(&format!("in the share group workers, {reason}")));
}

#[test]
fn a_delay_holds_the_records_that_are_too_recent() {
    let (server, _) = queue("milena.share.delivery.delay.ms=4d share.delivery.count.limit=2");
    for hours in [120, 110, 2, 120] {
        write_aged(&server, "jobs", 0, hours);
    }
    assert_eq!(work(&server, 3), [(0, 1), (1, 1), (0, 2)]);
    await_output(&server, "group describe workers", 0, "2 records behind");
    assert!(outcome(&server, "doctor").1.contains("over half of the retention: workers (4d in jobs, which keeps 7d)"));

    run(&server, "config set group workers milena.share.delivery.delay.ms=1h");
    assert_eq!(work(&server, 2), [(2, 1), (3, 1)]);
}

#[test]
fn waits_beyond_their_limits_are_refused() {
    let server = server();
    for config in ["retry.backoff.ms=2d", "retry.backoff.ms=1,-1", "retry.backoff.ms=1,,2", "delivery.delay.ms=8d"] {
        assert_output(&server, &format!("config set group g milena.share.{config}"), 1, "Value must be");
    }
    assert_output(
        &server,
        &format!("config set group g milena.share.retry.backoff.ms=1{}", ",1".repeat(24)),
        1,
        "at most 24",
    );
    assert!(!run(&server, "config get group g --all").contains("milena."));
}
