//! Finds the intact records that a cluster serves, or keeps in files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use milena_testkit::batch::{self, Stored};
use milena_testkit::cluster::{Cluster, METADATA_TOPIC};
use milena_testkit::requests::Fetch;
use milena_testkit::wire;

use crate::cluster::requests::{EARLIEST, LATEST, Replica};

/// The keys of records. No two records have the same.
pub(super) type Records = BTreeSet<String>;

/// Where the bytes begin that a batch's checksum covers.
const CHECKSUMMED_FROM: usize = 21;

/// Fetches each offset by itself, which uses the index and gets past a corrupt batch. Fails unless the replica leads.
pub(super) fn served_by(cluster: &Cluster, replica: Replica<'_>) -> Result<Records> {
    let mut client = cluster.node(replica.broker).client()?;
    let mut records = Records::new();
    for offset in replica.list_offset(cluster, EARLIEST)?..replica.list_offset(cluster, LATEST)? {
        let fetch = Fetch::new(replica.topic, 0, offset).set_per_partition("partitionMaxBytes", 1);
        let response = fetch.call(&mut client, 12)?;
        records.extend(intact(&wire::from_base64(response["records"].as_str().unwrap_or_default())?)?);
    }
    Ok(records)
}

/// The records in the `*.cut` files of all nodes, running or not.
pub(super) fn in_cut_files(cluster: &Cluster) -> Result<Records> {
    let mut records = Records::new();
    for path in cluster.node_ids().into_iter().flat_map(|id| cut_files(&cluster.node(id).data_dir())) {
        records.extend(intact(&fs::read(path)?)?);
    }
    Ok(records)
}

fn cut_files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(_) if path.ends_with(format!("{METADATA_TOPIC}-0")) => Vec::new(),
        Ok(entries) => entries.flatten().flat_map(|entry| cut_files(&entry.path())).collect(),
        Err(_) => Vec::from_iter(path.extension().is_some_and(|it| it == "cut").then(|| path.to_owned())),
    }
}

fn intact(bytes: &[u8]) -> Result<Records> {
    let mut records = Records::new();
    for stored in Stored::split(bytes)?.iter().filter(|it| batch::crc(&it.bytes()[CHECKSUMMED_FROM..]) == it.crc()) {
        records.extend(stored.records()?.iter().filter_map(|record| record["k"].as_str().map(str::to_owned)));
    }
    Ok(records)
}
