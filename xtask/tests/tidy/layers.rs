//! Dependencies between the workspace's crates.

use crate::graph::{Graph, shortest_path};
use crate::{members, table};

/// The crates of the workspace that a manifest names in one of its sections.
fn named(manifest: &toml::Table, section: &str) -> Vec<String> {
    let Some(section) = manifest.get(section).and_then(|s| s.as_table()) else { return Vec::new() };
    section.keys().filter_map(|key| key.strip_prefix("milena-").map(str::to_owned)).collect()
}

/// The dev-dependencies that `layers.toml` need not list. The quorum's tests start from a formatted directory.
fn is_allowed_in_tests(name: &str, dependency: &str) -> bool {
    dependency == "testkit" || dependency == name || (name, dependency) == ("quorum", "format")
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

#[test]
fn broker_and_replica_do_not_depend_on_the_controller_side() {
    let dependencies =
        |manifest| ["dependencies", "build-dependencies"].map(|section| named(manifest, section)).concat();
    let members = members();
    let graph: Graph =
        members.iter().map(|(name, manifest)| (name.clone(), dependencies(manifest).into_iter().collect())).collect();
    for from in ["broker", "replica"] {
        for to in ["quorum", "raft", "controller"] {
            assert!(graph.contains_key(from) && graph.contains_key(to), "{from} or {to} is not a crate");
            if let Some(path) = shortest_path(&graph, from, to) {
                panic!("{from} must not depend on {to}: {}", path.join(" -> "));
            }
        }
    }
}
