//! One node tiers to a real object server, in each way to configure one.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::objects::{AZURE_ACCOUNT, AZURE_KEY, BUCKET, ObjectServer, REGION, S3_KEY, S3_SECRET};
use milena_testkit::ports;
use milena_testkit::proxy::Proxy;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;

use super::stores::{self, SHORT_INTERVALS, await_segments, with_server};
use super::topic::{EARLIEST, EARLIEST_LOCAL, Topic};
use crate::storage::binary;
use crate::system;

/// A new user's commands. The other settings only shorten the waits and choose free ports.
pub(super) fn one_flag(options: &Options) -> Result<()> {
    let s3 = ObjectServer::s3()?;
    let dir = tempfile::tempdir()?;
    let binary = binary(options)?;
    let addr = SocketAddr::from(([127, 0, 0, 1], ports::free()));
    let milena = |line: &str| {
        let mut command = Command::new(binary);
        command.args(line.split(' ')).current_dir(&dir).env_clear();
        command
    };
    let log = dir.path().join("log");
    let output = File::create(&log)?;
    let mut start = milena(&format!("start --listen {addr} --remote-storage {}", stores::s3_url(s3.addr())));
    start.args(SHORT_INTERVALS.map(|(key, value)| format!("--override={key}={value}")));
    start.args(["--override=milena.metrics.listener=", "--override=milena.console.listener=", "--no-registry"]);
    start.env("AWS_ACCESS_KEY_ID", S3_KEY).env("AWS_SECRET_ACCESS_KEY", S3_SECRET);
    let _node = Process::spawn(start.stdout(output.try_clone()?).stderr(output))?;
    poll("the node", || Ok(fs::read_to_string(&log)?), |log| log.contains("milena: ready"))?;

    let configs = "--config remote.storage.enable=true --config local.retention.ms=1000";
    system::run(&mut milena(&format!("topic create orders -p 1 {configs} -b {addr}")))?;
    let orders: String = (0..1000).map(|number| format!("order {number}\n")).collect();
    let input = dir.path().join("orders");
    fs::write(&input, &orders)?;
    system::run(milena(&format!("produce orders -b {addr}")).stdin(File::open(input)?))?;
    let topic = Topic::open(addr, "orders")?;
    topic.await_offset(EARLIEST_LOCAL, 1000).with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
    ensure!(!stores::objects(&s3.dir().join(BUCKET).join("cluster"), &topic.id).is_empty(), "the bucket is empty");
    let consumed = system::output(&mut milena(&format!("consume orders --from beginning -e -b {addr}")))?;
    ensure!(consumed == orders.trim_end(), "the consumer printed {consumed}");
    Ok(())
}

/// The configuration of Aiven's plugin, with compression. A segment stays readable when that is switched off.
pub(super) fn aiven(options: &Options) -> Result<()> {
    let s3 = ObjectServer::s3()?;
    let proxy = Proxy::start(s3.addr(), Duration::ZERO)?;
    let options = stores::plugin(options.clone(), "io.aiven.kafka.tieredstorage.RemoteStorageManager", 1)
        .under(&["env", "-i"])
        .set("remote.log.storage.manager.class.path", "/opt/tiered-storage/core/*:/opt/tiered-storage/s3/*")
        .set("rsm.config.chunk.size", "262144")
        .set("rsm.config.key.prefix", "tiered~storage/eu-")
        .set("rsm.config.compression.enabled", "true")
        .set("rsm.config.custom.metadata.fields.include", "REMOTE_SIZE")
        .set("rsm.config.fetch.chunk.cache.class", "io.aiven.kafka.tieredstorage.fetch.cache.MemoryChunkCache")
        .set("rsm.config.fetch.chunk.cache.size", "16777216")
        .set("rsm.config.storage.backend.class", "io.aiven.kafka.tieredstorage.storage.s3.S3Storage")
        .set("rsm.config.storage.s3.endpoint.url", &format!("http://{}", proxy.addr()))
        .set("rsm.config.storage.s3.bucket.name", BUCKET)
        .set("rsm.config.storage.s3.region", REGION)
        .set("rsm.config.storage.s3.path.style.access.enabled", "true")
        .set("rsm.config.storage.aws.access.key.id", S3_KEY)
        .set("rsm.config.storage.aws.secret.access.key", S3_SECRET);
    with_server(options, |server| {
        let mut topic = tier_and_restart(server)?;
        let downloaded = proxy.downloaded_bytes();
        ensure!(downloaded < 1_000_000, "three compressed segments took {downloaded} bytes");
        let dir = s3.dir().join(BUCKET).join(format!("tiered~storage/eu-{}-{}/0", topic.name, topic.id));
        let objects = stores::objects(&dir, &topic.id);
        let suffixes: Vec<_> = objects.iter().filter_map(|object| object.extension()).collect();
        ensure!(suffixes == ["indexes", "log", "rsm-manifest"].repeat(3), "{dir:?} has {objects:?}");

        server.stop()?;
        server.set("rsm.config.compression.enabled", "false")?;
        server.start()?;
        topic.write(5)?;
        topic.await_offset(EARLIEST_LOCAL, 201)?;
        topic.check(0)?;
        topic.delete()?;
        await_segments(&dir, &topic.id, &[])?;
        ensure!(!server.log().contains(S3_SECRET), "the log shows the secret key");
        Ok(())
    })
}

pub(super) fn azure(options: &Options) -> Result<()> {
    let azure = ObjectServer::azure()?;
    let url = format!("az://{BUCKET}/cluster?endpoint={}", azure.endpoint());
    let variables = [format!("AZURE_STORAGE_ACCOUNT={AZURE_ACCOUNT}"), format!("AZURE_STORAGE_KEY={AZURE_KEY}")];
    with_server(stores::url(options.clone(), &url, &variables), |server| {
        let topic = tier_and_restart(server)?;
        topic.configure(&[("retention.bytes", "500000")])?;
        topic.await_offset(EARLIEST, 100)?;
        topic.check(100)?;
        Ok(())
    })
}

/// Tiers three segments with an aborted transaction, and reads them after a kill.
fn tier_and_restart(server: &mut Server) -> Result<Topic> {
    let mut topic = Topic::create(server.addr(), "orders")?;
    let transaction = topic.begin()?;
    topic.write(12)?;
    topic.abort(&transaction)?;
    topic.write(3)?;
    topic.await_offset(EARLIEST_LOCAL, 151)?;
    server.kill()?;
    server.start()?;
    topic.check(0)?;
    Ok(topic)
}
