//! The workspace's crates, as `cargo metadata` describes them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use milena_testkit::{cache, system};
use serde_json::Value;

use crate::cargo::cargo;

/// The files that every build reads.
pub(super) const MANIFESTS: [&str; 3] = ["Cargo.toml", "Cargo.lock", ".cargo"];

/// A target that Cargo builds a test binary of.
#[derive(Clone)]
pub(super) struct Target {
    /// The name, the package and the folder of its crate.
    pub(super) owner: String,
    pub(super) package: String,
    pub(super) dir: PathBuf,
    /// `lib`, `bin`, `test` or `example`.
    pub(super) kind: String,
    pub(super) name: String,
    /// The absolute path of its root module, which identifies it.
    pub(super) source: String,
}

pub(super) struct Crate {
    pub(super) package: String,
    /// The package's name without `milena-`.
    name: String,
    /// Its folder in the repository.
    pub(super) dir: String,
    pub(super) targets: Vec<Target>,
    /// The packages that it uses, and whether only in tests.
    dependencies: Vec<(String, bool)>,
    /// The contents of its folder that its dependents can read: all but its examples and the code of its tests.
    shared_paths: Vec<String>,
}

impl Crate {
    fn parse(package: &Value, root: &str) -> Result<Self> {
        let manifest = text(&package["manifest_path"]);
        let dir = Path::new(&manifest).parent().context("a manifest is in a folder")?.strip_prefix(root)?;
        let entries = fs::read_dir(cache::repository().join(dir))?.flatten().map(|entry| entry.file_name());
        let shared = entries.filter(|name| name != "tests" && name != "examples").chain(["tests/data".into()]);
        let shared = shared.map(|name| dir.join(name)).filter(|path| cache::repository().join(path).exists());
        let name = text(&package["name"]).replace("milena-", "");
        let target = |it: &Value| Target {
            owner: name.clone(),
            package: text(&package["name"]),
            dir: dir.to_owned(),
            kind: text(&it["kind"][0]),
            name: text(&it["name"]),
            source: text(&it["src_path"]),
        };
        let local = items(&package["dependencies"]).filter(|it| it["path"].is_string());
        Ok(Self {
            package: text(&package["name"]),
            dir: dir.display().to_string(),
            targets: items(&package["targets"]).filter(|it| it["test"] == true).map(target).collect(),
            dependencies: local.map(|it| (text(&it["name"]), it["kind"] == "dev")).collect(),
            shared_paths: shared.map(|path| path.display().to_string()).collect(),
            name,
        })
    }
}

pub(super) struct Workspace {
    pub(super) crates: Vec<Crate>,
}

impl Workspace {
    pub(super) fn load() -> Result<Self> {
        let metadata: Value =
            system::output(&mut cargo(&["metadata", "--no-deps", "--format-version", "1"]))?.parse()?;
        let root = text(&metadata["workspace_root"]);
        Ok(Self { crates: items(&metadata["packages"]).map(|it| Crate::parse(it, &root)).collect::<Result<_>>()? })
    }

    /// The crate of this name, with or without `milena-`.
    pub(super) fn find(&self, name: &str) -> Result<&Crate> {
        self.crates.iter().find(|it| it.package == name || it.name == name).with_context(|| {
            format!(
                "unknown crate `{name}`; the crates are {}",
                Vec::from_iter(self.crates.iter().map(|it| it.name.as_str())).join(", ")
            )
        })
    }

    pub(super) fn get(&self, name: &str) -> &Crate {
        self.find(name).expect("the table of steps names crates of the workspace")
    }

    /// The sources of these crates, which spaces separate, without those of their dependencies.
    pub(super) fn sources(&self, names: &str) -> Vec<String> {
        names.split_whitespace().flat_map(|name| self.get(name).shared_paths.clone()).collect()
    }

    /// The folder of a crate, and the sources of all crates that its tests link.
    pub(super) fn test_inputs(&self, name: &str) -> Vec<String> {
        let tested = self.get(name);
        let mut linked = BTreeSet::new();
        let mut pending = Vec::from_iter(&tested.dependencies);
        while let Some((name, _)) = pending.pop() {
            if linked.insert(name.as_str()) {
                pending.extend(self.get(name).dependencies.iter().filter(|(_, is_dev)| !is_dev));
            }
        }
        // The testkit's codec reads them at run time.
        let schemas = (name == "testkit" || linked.contains("milena-testkit")).then_some("crates/protocol/schema");
        let others = MANIFESTS.into_iter().chain(schemas).chain([tested.dir.as_str()]).map(str::to_owned);
        linked.iter().flat_map(|name| self.sources(name)).chain(others).collect()
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
