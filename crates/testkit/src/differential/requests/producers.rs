//! Tracks one server's transactional producers, so that requests can refer to them.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::client::RawClient;
use crate::ready;

/// APIs that a coordinator rejects while a transaction ends. InitProducerId ends an open one, and must then be sent again.
const RETRIED_APIS: [&str; 5] =
    ["InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn", "TxnOffsetCommit"];
const CONCURRENT_TRANSACTIONS: i64 = 51;

/// The last returned producer id and epoch, by transactional id.
#[derive(Debug, Default)]
pub(super) struct Producers(HashMap<String, (i64, i64)>);

impl Producers {
    /// Records the producer id and epoch in a response.
    pub(super) fn remember(&mut self, api: &str, requested: &Value, response: &Value) {
        let (Some(id), Some(producer), Some(epoch)) = (
            requested["transactionalId"].as_str(),
            response["producerId"].as_i64(),
            response["producerEpoch"].as_i64(),
        ) else {
            return;
        };
        if ["InitProducerId", "EndTxn"].contains(&api) && response["errorCode"] == 0 && producer >= 0 {
            self.0.insert(id.to_owned(), (producer, epoch));
        }
    }

    /// Resolves a `$pid:` or `$epoch:` placeholder. Returns `None` for other strings.
    pub(super) fn placeholder(&self, text: &str) -> Result<Option<i64>> {
        let (name, is_id) = match (text.strip_prefix("$pid:"), text.strip_prefix("$epoch:")) {
            (Some(name), _) => (name, true),
            (_, Some(name)) => (name, false),
            _ => return Ok(None),
        };
        let (id, more) = name.split_once('^').unwrap_or((name, "0"));
        let (producer, epoch) = self.0.get(id).with_context(|| format!("{id} has no producer"))?;
        Ok(Some(if is_id { *producer } else { *epoch } + more.parse::<i64>()?))
    }
}

/// Whether the request should be retried.
pub(super) fn is_busy(api: &str, response: &Value) -> bool {
    RETRIED_APIS.contains(&api) && has_code(response, &[CONCURRENT_TRANSACTIONS])
}

/// Whether a normalised response contains one of these error codes.
fn has_code(response: &Value, codes: &[i64]) -> bool {
    match response {
        Value::Object(object) => object.iter().any(|(key, value)| match value {
            Value::Number(code) => {
                key.ends_with("ErrorCode") && code.as_i64().is_some_and(|code| codes.contains(&code))
            }
            Value::String(name) if key == "errorCode" => codes.iter().any(|code| name.ends_with(&format!("({code})"))),
            other => has_code(other, codes),
        }),
        Value::Array(all) => all.iter().any(|one| has_code(one, codes)),
        _ => false,
    }
}

/// The first coordinator lookup creates the transaction state topic. Its partitions are then loaded one by one.
pub(super) fn wait_for_coordinator(client: &mut RawClient) -> Result<()> {
    // Enough ids to cover every partition.
    (0..500).try_for_each(|number| ready::transaction_coordinator(client, &format!("wait-{number}")))
}

/// Waits until the transaction completes. Markers are written after the EndTxn response.
pub(super) fn wait_complete(client: &mut RawClient, id: &Value) -> Result<()> {
    ready::transaction_coordinator(client, id.as_str().unwrap_or_default())
}
