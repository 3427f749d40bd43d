//! Dependencies between the workspace's crates.

use std::collections::BTreeSet;
use std::process::Command;

use crate::graph::{Graph, shortest_path};
use crate::{members, table};

/// The crates of the workspace that a manifest names in one of its sections.
fn named(manifest: &toml::Table, section: &str) -> Vec<String> {
    let Some(section) = manifest.get(section).and_then(|s| s.as_table()) else { return Vec::new() };
    section.keys().filter_map(|key| key.strip_prefix("milena-").map(str::to_owned)).collect()
}

/// The dev-dependencies that `layers.toml` need not list. The quorum's tests start from a formatted directory.
fn is_allowed_in_tests(name: &str, dependency: &str) -> bool {
    dependency == "testkit"
        || dependency == name
        || [("quorum", "format"), ("milena", "system-tests")].contains(&(name, dependency))
}

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    let layers = table("layers.toml");
    let edges = layers["edges"].as_table().expect("layers.toml has edges");
    let mut wrong = Vec::new();
    for (name, manifest) in members() {
        let Some(allowed) = edges.get(&name).and_then(|a| a.as_array()) else {
            wrong.push(format!("layers.toml does not list {name}"));
            continue;
        };
        let allowed: Vec<_> = allowed.iter().filter_map(|a| a.as_str()).collect();
        for section in ["dependencies", "build-dependencies", "dev-dependencies"] {
            for dependency in named(&manifest, section) {
                let for_tests = section == "dev-dependencies" && is_allowed_in_tests(&name, &dependency);
                if !for_tests && !allowed.contains(&dependency.as_str()) {
                    wrong.push(format!("{name} must not depend on {dependency} ({section})"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Fails if a crate of `from` depends on one of `to`, also indirectly, other than for its tests.
fn assert_independent(from: &[&str], to: &[&str]) {
    let dependencies =
        |manifest| ["dependencies", "build-dependencies"].map(|section| named(manifest, section)).concat();
    let members = members();
    let graph: Graph =
        members.iter().map(|(name, manifest)| (name.clone(), dependencies(manifest).into_iter().collect())).collect();
    for &from in from {
        for &to in to {
            assert!(graph.contains_key(from) && graph.contains_key(to), "{from} or {to} is not a crate");
            if let Some(path) = shortest_path(&graph, from, to) {
                panic!("{from} must not depend on {to}: {}", path.join(" -> "));
            }
        }
    }
}

#[test]
fn broker_and_replica_do_not_depend_on_the_controller_side() {
    assert_independent(&["broker", "replica"], &["quorum", "raft", "controller"]);
}

#[test]
fn the_client_commands_do_not_depend_on_the_server() {
    let server = ["node", "broker", "replica", "controller", "coordinator", "isr", "raft", "log", "io"];
    assert_independent(&["cli", "cli-admin", "kafka-tools", "kafka-admin-tools"], &server);
}

/// The lines of `cargo tree`: each package with its version and features.
fn tree(arguments: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    // With `workspace`, every package would get the features of all members.
    cargo.env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected");
    cargo.args(["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"]).args(arguments.split(' '));
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_tests_of_one_crate_have_the_features_of_the_workspace() {
    let whole = tree("--workspace");
    for manifest in members().values() {
        let name = manifest["package"]["name"].as_str().expect("a package has a name");
        let single = tree(&format!("--package {name} --package milena-test-features"));
        let other = Vec::from_iter(single.difference(&whole));
        assert!(other.is_empty(), "{name} would rebuild {other:?}; add their other features to crates/test-features");
    }
}

/// The packages that a user of `package` builds with `default-features = false`.
fn packages_without_features(package: &str) -> BTreeSet<String> {
    let lines = tree(&format!("--no-default-features --edges no-dev --package {package}"));
    lines.iter().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
}

#[test]
fn the_test_broker_builds_without_the_command_line() {
    let node = packages_without_features("milena-node");
    let mut added = packages_without_features("milena");
    added.retain(|name| !node.contains(name) && !["anyhow", "fastrand", "tempfile"].contains(&name.as_str()));
    assert_eq!(Vec::from_iter(added), ["milena"], "a dependency of the binary belongs to the feature `cli`");
}
