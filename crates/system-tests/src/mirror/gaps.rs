//! A log with everything that only a mirror writes: fillers, and the markers of a forced promotion.

use anyhow::{Result, ensure};
use milena_testkit::batch::Stored;
use milena_testkit::{parallel, ready};
use serde_json::json;

use super::foreign::{rewrite_batches, without_epoch};
use super::lab::Lab;
use super::programs::Library::{self, FranzGo, Java, Librdkafka};
use super::records::{Log, is_marker};
use super::site::Site;

/// It takes three fillers.
const GAP: i64 = 5_000_000_000;
/// The committed records. The offsets 1 to 3 are a gap, and 7 is in an open transaction.
pub(super) const COPIED: [(i64, &str); 4] = [(0, "a"), (4, "b"), (5, "committed"), (8, "c")];

/// Mirrors `orders` from a source that is then lost.
pub(super) fn copy(target: Site<'_>) -> Result<()> {
    // The source's producer ids are then in use here too, so the promotion must free them.
    ready::producer(&mut target.client()?, 4, &json!({"transactionalId": null}))?;
    let (_source, source) = target.lab.start(target.lab.milena("source"))?;
    let orders = source.create("orders", "")?;
    ["a", "x y z", "b"].into_iter().try_for_each(|words| orders.write(words).map(drop))?;
    orders.begin("committed")?.end(true)?;
    orders.begin("open")?;
    orders.write("c")?;
    let proxy = rewrite_batches(source, |_, batches| {
        Ok(batches.into_iter().filter(|batch| batch.base_offset() != 1).flat_map(without_epoch).collect())
    })?;
    target.mirror(proxy.addr())?;
    target.await_output("kafka-get-offsets --topic orders", "orders:0:9")
}

pub(super) fn promote(target: Site<'_>) -> Result<()> {
    target.run(&format!("mirror promote old --force --gap {GAP} --execute")).map(drop)
}

/// Checks that the log has the batches that its readers are to be tested with.
pub(super) fn expect_fillers_and_markers(log: Log<'_>) -> Result<()> {
    log.await_leader()?;
    let bytes = log.bytes()?;
    let batches = Stored::split(&bytes)?;
    let fillers = batches.iter().filter(|batch| batch.body().is_empty()).count();
    let freed = batches.iter().filter(|batch| is_marker(batch) && batch.fields(&[])["producerEpoch"] == -1).count();
    ensure!(fillers == 4 && freed == 2, "{:?}", Vec::from_iter(batches.iter().map(Stored::brief)));
    Ok(())
}

/// Each library reads from the start, from inside the source's gap, and from inside the promotion's.
pub(super) fn clients_read_past(lab: &Lab) -> Result<()> {
    let (_target, target) = lab.start(lab.milena("target"))?;
    copy(target)?;
    promote(target)?;
    expect_fillers_and_markers(target.log("orders"))?;
    let moved = target.log("orders").write("moved")?;
    let read = |library: Library| {
        [0, 2, GAP / 2].into_iter().try_for_each(|start| {
            let group = format!("{library:?}-{start}");
            target.run(&format!("group reset {group} --topic orders --to-offset {start} --execute"))?;
            let expected = COPIED.into_iter().chain([(moved, "moved")]).filter(|(offset, _)| *offset >= start);
            library.expect(target, &group, "classic", &Vec::from_iter(expected))
        })
    };
    crate::expect_all(parallel::map(3, [Java, Librdkafka, FranzGo].into_iter(), read))
}
