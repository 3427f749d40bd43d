//! A smoke test for each API: a request with default values must get a decodable response.

use anyhow::Result;
use serde_json::{Value, json};

use crate::differential::context::{Context, version};

/// Fields that depend on the server's other state.
const ANY: [(&str, &[&str]); 8] = [
    ("ApiVersions", &["apiKeys", "supportedFeatures", "finalizedFeaturesEpoch", "finalizedFeatures"]),
    ("DescribeLogDirs", &["results"]),
    ("DescribeTopicPartitions", &["topics"]),
    ("DescribeUserScramCredentials", &["results"]),
    ("ListConfigResources", &["configResources"]),
    ("ListGroups", &["groups"]),
    ("ListTransactions", &["transactionStates"]),
    ("Metadata", &["topics"]),
];

pub(super) fn run(cx: &mut Context<'_>, id: &[&str]) -> Result<Option<Value>> {
    let [api, v] = id else { return Ok(None) };
    let Some(v) = version(v) else { return Ok(None) };
    if ["FindCoordinator", "OffsetFetch"].contains(api) {
        cx.coordinated()?;
    }
    let mut response = cx.request(api, v, body(cx, api, v))?;
    let any = ANY.iter().find(|(name, _)| name == api).map_or(&[][..], |(_, any)| any);
    for field in any {
        if let Some(value) = response.get_mut(*field) {
            *value = "<any>".into();
        }
    }
    Ok(Some(response))
}

fn body(cx: &Context<'_>, api: &str, v: i16) -> Value {
    match api {
        // With acks=0 there would be no response.
        "Produce" => json!({"acks": -1, "timeoutMs": 1000}),
        "ApiVersions" if v >= 3 => json!({"clientSoftwareName": "test", "clientSoftwareVersion": "1"}),
        "AddPartitionsToTxn" if v >= 4 => json!({"transactions": [{"transactionalId": cx.name("x")}]}),
        // UNKNOWN, the default of every filter, closes the connection.
        "DescribeAcls" => {
            let mut any = json!({"resourceTypeFilter": 1, "operation": 1, "permissionType": 1});
            if v >= 1 {
                any["patternTypeFilter"] = 1.into();
            }
            any
        }
        _ => json!({}),
    }
}
