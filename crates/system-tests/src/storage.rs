//! On-disk compatibility with Apache Kafka. Its dump tool reads Milena's metadata log, snapshots and partitions, and
//! its broker starts on Milena's directory and serves the data. The submodules test the reverse direction and compare
//! compaction.

pub(crate) mod compacted;
pub(crate) mod corrupt_files;
pub(crate) mod corrupt_metadata;
mod corruption;
pub(crate) mod dump;
pub(crate) mod failed_disk;
pub(crate) mod handover;
pub(crate) mod killed;
pub(crate) mod many;
pub(crate) mod order;
pub(crate) mod resumed;

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::batch::{Batch, Codec, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Fetch, Produce, create_topic};
use milena_testkit::rounds;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::{oracle, ready};
use serde_json::json;

use crate::tools::java::Tools;

const TOPIC: &str = "left-behind";
const PARTITIONS: i32 = 3;

pub(crate) fn binary(options: &Options) -> Result<&Path> {
    match options.kind() {
        Kind::Milena(binary) => Ok(binary),
        Kind::Kafka(_) => bail!("this part needs Milena's binary"),
    }
}

/// Fills a directory and lets Apache Kafka read it, once after a clean shutdown and once after a kill.
pub(crate) fn kafka_reads(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let mut checked = 0;
    let mut tools = Tools::start(libs)?;
    for kill in [false, true] {
        let mut server = options.clone().set("metadata.log.max.record.bytes.between.snapshots", "2000").start()?;
        fill(&server)?;
        if kill {
            server.kill()?
        } else {
            server.stop()?
        };
        checked += check_with_kafka(&mut server, libs, &mut tools).inspect_err(|_| {
            server.keep();
            eprintln!("the directory is {}", server.dir().display());
        })?;
    }
    Ok(checked)
}

fn check_with_kafka(server: &mut Server, libs: &Path, tools: &mut Tools) -> Result<usize> {
    let data = server.data_dir();
    let metadata = listed(&data.join("__cluster_metadata-0"))?;
    let snapshots = metadata.iter().filter(|f| has_suffix(f, "checkpoint")).count();
    if snapshots < 2 {
        bail!("there is no snapshot besides the bootstrap snapshot");
    }
    let mut checked = 0;
    for file in metadata.iter().filter(|f| has_suffix(f, "log") || has_suffix(f, "checkpoint")) {
        dump(tools, file, &["--cluster-metadata-decoder"])?;
        checked += 1;
    }
    for partition in 0..PARTITIONS {
        for file in listed(&data.join(format!("{TOPIC}-{partition}")))? {
            if has_suffix(&file, "log") || has_suffix(&file, "snapshot") {
                dump(tools, &file, &["--deep-iteration"])?;
                checked += 1;
            }
        }
    }
    let theirs = Options::new(Kind::Kafka(libs.to_owned())).dir(server.dir()).start()?;
    verify(&mut theirs.client()?).context("Apache Kafka on Milena's directory")?;
    Ok(checked + 1)
}

fn has_suffix(path: &Path, suffix: &str) -> bool {
    path.extension().is_some_and(|e| e == suffix)
}

pub(crate) fn listed(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let mut files = entries.map(|e| Ok(e?.path())).collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

/// Copies a directory.
fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in listed(from)? {
        let target = to.join(entry.file_name().unwrap_or_default());
        if entry.is_dir() {
            copy(&entry, &target)?;
        } else {
            std::fs::copy(&entry, &target)?;
        }
    }
    Ok(())
}

/// Dumps a file. Every batch must be valid and every record must decode.
fn dump(tools: &mut Tools, file: &Path, more: &[&str]) -> Result<()> {
    let name = file.display().to_string();
    let args = ["--files", &name].iter().chain(more).map(|arg| (*arg).to_owned()).collect::<Vec<_>>();
    let run_output = tools.run("DumpLogSegments", "", &args)?;
    if run_output.code != 0 {
        bail!("Kafka's tool on {name} exited with {}: {}{}", run_output.code, run_output.out, run_output.err);
    }
    intact(&run_output.out).with_context(|| name.clone())
}

/// Checks that the dump tool reported no problem.
fn intact(dumped: &str) -> Result<()> {
    let bad = ["isvalid: false", "isValid: false", "Error", "Exception", "Could not", "Skipping", "invalid bytes"];
    for line in dumped.lines() {
        if let Some(word) = bad.iter().find(|word| line.contains(**word)) {
            bail!("{word} in {line}");
        }
    }
    Ok(())
}

/// Writes topics, configs, records in every codec, an idempotent producer's batch, and enough metadata changes for a
/// snapshot.
fn fill(server: &Server) -> Result<()> {
    let mut client = server.client()?;
    create(&mut client, TOPIC, PARTITIONS)?;
    for number in 0..20 {
        create(&mut client, &format!("filler-{number}"), 4)?;
    }
    client.call("DeleteTopics", 5, &json!({"topicNames": ["filler-0"], "timeoutMs": 10000}))?;
    let config = json!({"name": "flush.ms", "configOperation": 0, "value": "1234"});
    let resource = json!({"resourceType": 2, "resourceName": TOPIC, "configs": [config]});
    client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]}))?;
    client.call("InitProducerId", 4, &json!({"transactionalId": null, "transactionTimeoutMs": 1000}))?;
    for partition in 0..PARTITIONS {
        for codec in Codec::ALL {
            let batch = Batch::of(10, now()? + i64::from(partition)).with(codec).build();
            produce(&mut client, partition, &batch)?;
        }
        produce(&mut client, partition, &idempotent()?)?;
    }
    Ok(())
}

/// Batches use the current time, because a restart expires producers that have been idle for a day.
pub(crate) fn now() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64)
}

/// The batch of an idempotent producer.
fn idempotent() -> Result<Vec<u8>> {
    Ok(Batch { producer_id: 77, producer_epoch: 0, base_sequence: 0, ..Batch::of(10, now()?) }.build())
}

fn create(client: &mut RawClient, name: &str, partitions: i32) -> Result<()> {
    create_topic(client, name, partitions, &[("retention.ms", "-1")]).map(drop)
}

/// Produces a batch and returns its base offset.
fn produce(client: &mut RawClient, partition: i32, batch: &[u8]) -> Result<i64> {
    ready::leader(client, TOPIC, [partition])?;
    let response = Produce::new(TOPIC, partition, batch).call(client, 9)?;
    ensure!(response["errorCode"] == 0, "produce: {response}");
    response["baseOffset"].as_i64().context("no offset")
}

/// Checks that the records, the producers and the config of [`fill`] are all present.
fn verify(client: &mut RawClient) -> Result<()> {
    let codecs = Codec::ALL.len();
    for partition in 0..PARTITIONS {
        let again = produce(client, partition, &idempotent()?)?;
        if again != 10 * codecs as i64 {
            bail!("partition {partition}: the duplicate was taken as new, at offset {again}");
        }
        let reply = Fetch::new(TOPIC, partition, 0).call(client, 12)?;
        let records = &reply["records"];
        let bytes = milena_testkit::wire::from_base64(records.as_str().unwrap_or_default())?;
        let mut count = 0;
        for batch in Stored::split(&bytes)? {
            count += batch.records()?.len();
        }
        if count != 10 * (codecs + 1) {
            bail!("partition {partition} has {count} records: {reply}");
        }
    }
    let resource = json!({"resourceType": 2, "resourceName": TOPIC, "configurationKeys": ["flush.ms"]});
    let reply = client.call("DescribeConfigs", 4, &json!({"resources": [resource]}))?;
    let value = &reply["results"][0]["configs"][0]["value"];
    if *value == "1234" { Ok(()) } else { bail!("flush.ms is {value}") }
}
