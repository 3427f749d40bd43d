//! While the S3 server hangs or is down, a cluster writes, replicates, reads local records and changes its leaders.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::objects::{BUCKET, ObjectServer};
use milena_testkit::proxy::{Mode, Proxy};
use milena_testkit::requests::Fetch;
use milena_testkit::server::Options;
use milena_testkit::wait::poll;
use milena_testkit::{ports, scrape};

use super::stores::{self, await_segments};
use super::topic::{CONFIGS, EARLIEST, EARLIEST_LOCAL, OFFSET_OUT_OF_RANGE, Topic, has_records};

pub(super) fn run(options: &Options) -> Result<()> {
    let s3 = ObjectServer::s3()?;
    let proxy = Proxy::start(s3.addr(), Duration::ZERO)?;
    let node = stores::s3(options.clone(), proxy.addr())
        .set("min.insync.replicas", "2")
        .set("remote.log.manager.task.retry.backoff.max.ms", "1000");
    let metrics = format!("127.0.0.1:{}", ports::free());
    let nodes = vec![node.clone().set("milena.metrics.listener", &metrics), node.clone(), node];
    let mut cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), nodes)?;
    for mode in [Mode::Hung, Mode::Down] {
        let result = outage(&mut cluster, &proxy, mode, &metrics).and_then(|topic| {
            topic.delete()?;
            await_segments(&s3.dir().join(BUCKET), &topic.id, &[])
        });
        result.with_context(|| format!("{mode:?}; {}", cluster.keep()))?;
    }
    Ok(())
}

fn outage(cluster: &mut Cluster, proxy: &Proxy, mode: Mode, metrics: &str) -> Result<Topic> {
    let name = &format!("{mode:?}");
    cluster.create_topic(name, &[&[1, 2, 3]], &CONFIGS)?;
    let mut topic = Topic::open(cluster.node(1).addr(), name)?;
    topic.write(11)?;
    topic.await_offset(EARLIEST_LOCAL, 100)?;

    proxy.set(mode);
    let remote = Fetch::new(name, 0, 0).call(&mut topic.client()?, 12)?;
    ensure!(!has_records(&remote), "a remote read did not need the store");
    ensure!(remote["errorCode"] != OFFSET_OUT_OF_RANGE, "a consumer would skip the remote records");
    topic.write(10)?;
    let selector = format!("kafka_server_brokertopicmetrics_remotecopylagsegments topic={name}");
    let lag = || Ok(scrape::sum(&scrape::get(metrics, "/metrics")?.1, &selector));
    poll("a lag of two segments", lag, |lag| *lag == Some(2.0))?;
    topic.check_reads(100)?;

    cluster.wait_for_preferred_leaders(name)?;
    ensure!(cluster.node_mut(1).stop()?.success(), "the leader did not stop cleanly");
    topic.broker = cluster.node(2).addr();
    topic.write(5)?;
    cluster.node_mut(1).start()?;
    cluster.wait_for_preferred_leaders(name)?;
    topic.broker = cluster.node(1).addr();
    topic.write(5)?;
    topic.check_reads(100)?;
    ensure!(topic.offset(EARLIEST)? == 0, "the remote records are hidden");

    proxy.set(Mode::Up);
    topic.await_offset(EARLIEST_LOCAL, 300)?;
    poll("the end of the lag", lag, |lag| *lag == Some(0.0))?;
    topic.check(0)?;
    Ok(topic)
}
