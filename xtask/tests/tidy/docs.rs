//! The docs match the repository.

use std::collections::BTreeSet;
use std::fs;

use crate::{members, project_files, root, sources, table};

/// Cargo starts rustdoc for one crate after the other, which takes seconds each, so a crate without examples opts out.
#[test]
fn every_example_in_a_doc_comment_is_tested() {
    let sources = sources();
    for (name, manifest) in members() {
        if manifest.get("lib").and_then(|lib| lib.get("doctest")).is_none() {
            continue;
        }
        for (path, text) in sources.iter().filter(|(path, _)| path.starts_with(&format!("crates/{name}/src/"))) {
            let fences = text.lines().map(str::trim).filter(|line| line.starts_with("//") && line.contains("```"));
            let has_example =
                fences.step_by(2).any(|line| !line.ends_with("```text")) || text.contains("doc = include");
            assert!(!has_example, "{path} has an example; remove `doctest = false` from its manifest");
        }
    }
}

/// A URL would tie every installation to the registry that wrote the file.
#[test]
fn npm_lock_files_have_no_resolved_url() {
    let mut found = project_files();
    found.retain(|path| path.ends_with("package-lock.json"));
    assert!(!found.is_empty());
    found.retain(|path| fs::read_to_string(path).expect("a lock file is text").contains(r#""resolved""#));
    assert!(found.is_empty(), "{found:?}");
}

/// The external crates that any workspace member depends on.
fn used_dependencies() -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    for manifest in members().into_values().chain([table("fuzz/Cargo.toml")]) {
        let targets = manifest.get("target").and_then(|s| s.as_table()).into_iter().flat_map(|s| s.values());
        let sections = ["dependencies", "build-dependencies", "dev-dependencies"].map(|name| manifest.get(name));
        for section in sections.into_iter().chain(targets.map(|target| target.get("dependencies"))) {
            let Some(section) = section.and_then(|s| s.as_table()) else { continue };
            used.extend(section.keys().filter(|name| !name.starts_with("milena")).cloned());
        }
    }
    used
}

#[test]
fn each_dependency_is_used_and_has_one_reason() {
    let page =
        fs::read_to_string(root().join("docs/internals/dependencies.md")).expect("docs/internals/dependencies.md");
    let rows = page.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let reasons = rows.filter_map(|line| line.strip_prefix("| ")?.split_once(" |"));
    let mut reasons: Vec<String> =
        reasons.flat_map(|(names, _)| names.split(", ").map(str::to_owned).collect::<Vec<_>>()).collect();
    reasons.sort();
    assert_eq!(
        reasons,
        Vec::from_iter(used_dependencies()),
        "docs/internals/dependencies.md differs from the manifests"
    );
    let workspace = table("Cargo.toml");
    let declared = workspace["workspace"]["dependencies"].as_table().expect("the workspace has dependencies");
    let used = used_dependencies();
    let unused: Vec<_> = declared.keys().filter(|name| !name.starts_with("milena-") && !used.contains(*name)).collect();
    assert!(unused.is_empty(), "no member uses {unused:?}");
}

#[test]
fn the_architecture_pages_name_files_that_exist() {
    let is_file = |text: &&str| text.contains('/') && text.ends_with(".rs") && !text.contains(['<', '*']);
    let folders = [".", "crates", "crates/broker/src/handlers"].map(|folder| root().join(folder));
    let missing = |text: &&str| !folders.iter().any(|folder| folder.join(text).exists());

    let internals = ["authorization", "code-map", "threads"].map(|name| format!("docs/internals/{name}.md"));
    for file in internals.iter().map(String::as_str).chain(["ARCHITECTURE.md"]) {
        let page = fs::read_to_string(root().join(file)).expect(file);
        let quoted = page.split('`').skip(1).step_by(2);
        let missing: Vec<_> = quoted.filter(is_file).filter(missing).collect();
        assert!(missing.is_empty(), "{file} names {missing:?}");
    }
}

#[test]
fn the_architecture_page_is_short_and_names_every_crate() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let words = page.split_whitespace().count();
    assert!(words <= 3000, "ARCHITECTURE.md has {words} words; move details to docs/internals");

    for name in members().into_keys() {
        assert!(page.contains(&format!("`{name}`")) || page.contains(&format!("`{name}/`")), "{name} is missing");
    }
}

#[test]
fn the_chart_the_manifest_and_the_changelog_have_the_version_of_the_crates() {
    for (file, start) in [
        ("deploy/helm/milena/Chart.yaml", "\nversion: "),
        ("deploy/helm/milena/Chart.yaml", "\nappVersion: "),
        ("deploy/kubernetes.yaml", "image: milena:"),
        ("CHANGELOG.md", "\n## "),
    ] {
        let line = format!("{start}{}\n", env!("CARGO_PKG_VERSION"));
        assert!(fs::read_to_string(root().join(file)).expect(file).contains(&line), "{file} lacks {line:?}");
    }
}
