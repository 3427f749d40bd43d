//! Counts the allocations of sending records: only the batch buffer allocates, not each record.

use std::alloc::System;
use std::time::Duration;

use milena_client::{Client, Record};
use milena_testkit::server::{Kind, Options};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const RECORDS: usize = 10_000;
/// Allows for a batch that grows by doubling and for the client's background tasks.
const MAX_ALLOCATIONS: usize = 200;

#[tokio::test]
async fn a_record_is_sent_without_an_allocation_of_its_own() {
    milena_testkit::wait::arm_watchdog();

    // In this process, the broker's timers would count too.
    let broker = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into())).start().unwrap();
    let client = Client::builder().bootstrap_servers(&broker.addr().to_string()).build().unwrap();
    let builder = client.producer().linger(Duration::from_secs(3600)).batch_size(16 << 20);
    let producer = builder.set("max.request.size", "33554432").unwrap().build().unwrap();
    let headers = [("trace", Some(&b"abc"[..]))];
    let record = Record::to("t").key("key").value(&[7; 100]).headers(&headers);
    producer.send(&record).await.unwrap();
    let region = Region::new(MEMORY);
    for _ in 0..RECORDS {
        producer.send(&record).await.unwrap();
    }
    let change = region.change();
    let allocations = change.allocations + change.reallocations;
    assert!(allocations <= MAX_ALLOCATIONS, "{allocations} allocations for {RECORDS} records");
}
