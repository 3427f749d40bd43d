//! One module per area of the recorded cases. Each derives the requests from a case's id and returns the outcome, or
//! `None` for an unknown id.

mod advertised_apis;
mod api_versions;
mod batch;
mod batch_records;
mod classic_groups;
mod classic_rebalances;
mod committed_offsets;
mod compressed_payloads;
mod compression;
mod configs;
mod consumer_groups;
mod delete_records;
mod fetch;
mod fetch_sessions;
mod find_coordinator;
mod frame;
mod group_types;
mod idempotence;
mod leader_epochs;
mod list_offsets;
mod log_dirs;
mod malformed_bodies;
mod members;
mod metadata;
mod migration;
mod null_keys;
mod produce;
mod produce_entries;
mod produce_examples;
mod size_limits;
mod stored;
mod throttled;
mod timestamps;
mod topics;
mod transactions;
mod version_ranges;

use anyhow::Result;
use serde_json::Value;

use super::context::Context;

/// Runs a case by its id.
pub(super) fn run(cx: &mut Context<'_>, id: &str) -> Result<Option<Value>> {
    let parts: Vec<&str> = id.split('.').collect();
    match parts[0] {
        "admin" => log_dirs::run(cx, &parts[1..]),
        "adv" => advertised_apis::run(cx, &parts[1..]),
        "apiv" => api_versions::run(cx, &parts[1..]),
        "batch" => batch::run(cx, &parts[1..]),
        "cgrp" => consumer_groups::run(cx, &parts[1..]),
        "comp" => compression::run(cx, &parts[1..]),
        "conf" => configs::run(cx, &parts[1..]),
        "coord" => find_coordinator::run(cx, &parts[1..]),
        "delrec" => delete_records::run(cx, &parts[1..]),
        "fetch" => fetch::run(cx, &parts[1..]),
        "frame" => frame::run(cx, &parts[1..]),
        "groups" => group_types::run(cx, &parts[1..]),
        "grp" => classic_groups::run(cx, &parts[1..]),
        "idem" => idempotence::run(cx, &parts[1..]),
        "key" => null_keys::run(cx, &parts[1..]),
        "limit" => size_limits::run(cx, &parts[1..]),
        "lo" => list_offsets::run(cx, &parts[1..]),
        "meta" => metadata::run(cx, &parts[1..]),
        "mig" => migration::run(cx, &parts[1..]),
        "off" => committed_offsets::run(cx, &parts[1..]),
        "ofle" => leader_epochs::run(cx, &parts[1..]),
        "prod" if id == "prod.throttled" => throttled::produce(cx).map(Some),
        "prod" => produce::run(cx, &parts[1..]),
        "seed" => produce_examples::run(cx, &parts[1..]),
        "session" if id == "session.throttled" => throttled::fetch(cx).map(Some),
        "session" => fetch_sessions::run(cx, &parts[1..]),
        "topics" => topics::run(cx, &parts[1..]),
        "ts" => timestamps::run(cx, &parts[1..]),
        "txn" => transactions::run(cx, &parts[1..]),
        "vers" => version_ranges::run(cx, &parts[1..]),
        _ => Ok(None),
    }
}
