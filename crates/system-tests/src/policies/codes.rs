//! Compares the error codes with those of Kafka with the class `compat/policies/Bounds.java`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::{oracle, system};
use serde_json::{Value, json};

use crate::tools::java::classes;

pub(super) fn compare(milena: &Options) -> Result<()> {
    let libs = tempfile::tempdir()?;
    link_jars_with_policy(libs.path())?;
    let kafka = Options::new(Kind::Kafka(libs.path().to_owned()))
        .set("create.topic.policy.class.name", "Bounds")
        .set("alter.config.policy.class.name", "Bounds")
        .start()?;
    let milena = milena
        .clone()
        .set("milena.policy.p.max.partitions", "2")
        .set("milena.policy.p.config.retention.ms", "1000..")
        .start()?;

    let mut refusals = 0;
    let mut differences = Vec::new();
    for (api, version, body) in requests() {
        let code = |server: &Server| -> Result<i64> {
            let response = server.client()?.call(api, version, &body)?;
            response.get("topics").unwrap_or(&response["responses"])[0]["errorCode"].as_i64().context("no error code")
        };
        let expected = code(&kafka)?;
        let actual = code(&milena)?;

        refusals += usize::from(expected == super::routes::POLICY_VIOLATION);
        if actual != expected {
            differences.push(format!("{api} {body}: {actual}, and {expected} on Kafka"));
        }
    }
    ensure!(refusals > 0, "Kafka has not used the class");
    crate::expect_none(differences)
}

fn link_jars_with_policy(dir: &Path) -> Result<()> {
    let libs = oracle::jars()?;
    for jar in std::fs::read_dir(&libs)? {
        let jar = jar?;
        std::os::unix::fs::symlink(jar.path(), dir.join(jar.file_name()))?;
    }

    let classes = classes(&libs, "policies", &["Bounds"])?;
    system::run(Command::new("jar").arg("cf").arg(dir.join("bounds.jar")).arg("-C").arg(classes).arg("."))
}

/// Violations alone, and together with another error.
fn requests() -> Vec<(&'static str, i16, Value)> {
    let mut requests = Vec::new();
    for validate_only in [false, true] {
        for (name, partitions, replicas, retention) in [
            ("t", 2, 1, "1000"),
            ("t", 3, 1, "1000"),
            ("u", 3, 1, "1000"),
            ("u", 1, 1, "7"),
            ("u", 3, 1, "soon"),
            ("u", 3, 2, "1000"),
            ("u", 0, 1, "7"),
            ("u?", 3, 1, "1000"),
        ] {
            let configs = json!([{"name": "retention.ms", "value": retention}]);
            let topic =
                json!({"name": name, "numPartitions": partitions, "replicationFactor": replicas, "configs": configs});
            requests.push((
                "CreateTopics",
                7,
                json!({"topics": [topic], "timeoutMs": 60_000, "validateOnly": validate_only}),
            ));
        }

        for (kind, name, key, value) in [
            (2, "t", "retention.ms", "7"),
            (2, "t", "retention.ms", "-1"),
            (2, "t", "retention.ms", "soon"),
            (2, "none", "retention.ms", "7"),
            // The topic then inherits its retention.
            (2, "t", "segment.ms", "5000"),
            (4, "1", "log.retention.ms", "7"),
        ] {
            let resource =
                json!({"resourceType": kind, "resourceName": name, "configs": [{"name": key, "value": value}]});
            let body = json!({"resources": [resource], "validateOnly": validate_only});
            requests.extend([("IncrementalAlterConfigs", 1, body.clone()), ("AlterConfigs", 2, body)]);
        }
    }
    requests
}
