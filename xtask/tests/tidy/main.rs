//! The repository's own rules: lengths, layers of crates and modules, exemptions from ACLs and from the memory budget,
//! and the accuracy of the docs.

mod access;
mod docs;
mod graph;
mod layers;
mod lengths;
mod links;
mod memory;
mod modules;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use milena_system_tests::packages::CONTENTS;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the repository").to_owned()
}

/// The project's own files. A checkout may also have a virtual environment, vendored crates or a node's data.
fn project_files() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for name in CONTENTS.into_iter().chain(["bench", "compat", "crates", "fuzz", "python", "xtask"]) {
        let path = root().join(name);
        if path.is_dir() {
            files(&path, &mut found);
        } else {
            found.push(path);
        }
    }
    found
}

/// All files under a directory, except build output and installed packages.
fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a folder of the repository can be read") {
        let entry = entry.expect("an entry can be read");
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_installed = name.starts_with('.') || name == "node_modules" || entry.path().join("pyvenv.cfg").exists();
        if !entry.file_type().expect("an entry has a type").is_dir() {
            found.push(entry.path());
        } else if !is_installed && name != "target" && name != "__pycache__" {
            files(&entry.path(), found);
        }
    }
}

/// The path, relative to the repository, and text of every Rust file.
fn sources() -> Vec<(String, String)> {
    let root = root();
    let mut found = Vec::new();
    for dir in ["crates", "xtask", "bench"] {
        files(&root.join(dir), &mut found);
    }
    found.retain(|path| path.extension().is_some_and(|e| e == "rs"));
    found.sort();
    let name = |path: &Path| path.strip_prefix(&root).unwrap_or(path).display().to_string();
    found.into_iter().map(|path| (name(&path), fs::read_to_string(&path).expect("a source is text"))).collect()
}

fn table(file: &str) -> toml::Table {
    let text = fs::read_to_string(root().join(file)).unwrap_or_else(|e| panic!("{file}: {e}"));
    text.parse().unwrap_or_else(|e| panic!("{file}: {e}"))
}

/// The workspace's members by folder name, with their manifests.
fn members() -> BTreeMap<String, toml::Table> {
    let mut members = BTreeMap::new();
    for entry in fs::read_dir(root().join("crates")).expect("crates can be listed") {
        let name = entry.expect("an entry can be read").file_name().to_string_lossy().into_owned();
        members.insert(name.clone(), table(&format!("crates/{name}/Cargo.toml")));
    }
    for name in ["bench", "xtask"] {
        members.insert(name.to_owned(), table(&format!("{name}/Cargo.toml")));
    }
    members
}
