//! The licenses and notices of the packages that the binary links, and of the C libraries within them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use milena_system_tests::cargo::cargo;
use milena_testkit::system;
use serde_json::Value;

pub(crate) const FILE: &str = "THIRD-PARTY-LICENSES";
const PREFIXES: [&str; 6] = ["copying", "copyright", "licence", "license", "notice", "unlicense"];
const INTRODUCTION: &str = "\
Milena's binary contains the packages below, Rust's standard library (MIT OR Apache-2.0), and LLVM's runtime libraries
(Apache-2.0 WITH LLVM-exception). The file LICENSE has the text of Apache-2.0. Where a package offers a choice, Milena
uses a permissive license. The source of each package is published under its name and version.
";

/// A list of the packages, and then each distinct text with the files that have it.
pub(crate) fn collect(target: &str) -> Result<String> {
    let tree =
        ["tree", "--locked", "-p", "milena", "-e", "normal,no-proc-macro", "--prefix", "none", "--target", target];
    let tree = system::output(&mut cargo(&tree))?;
    let linked = BTreeSet::from_iter(tree.lines());
    let metadata = ["metadata", "--locked", "--format-version", "1", "--filter-platform", target];
    let metadata: Value = system::output(&mut cargo(&metadata))?.parse()?;
    let mut out = format!("{INTRODUCTION}\n");
    let mut texts = BTreeMap::<String, Vec<String>>::new();
    for package in metadata["packages"].as_array().context("Cargo lists no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        // The lines of Milena's own crates also have a path.
        if !linked.contains(&*name) {
            continue;
        }
        out += &format!("{name}: {}\n", field("license"));
        let dir = Path::new(field("manifest_path")).parent().context("a manifest is in a directory")?;
        let files = license_files(dir)?;
        ensure!(!files.is_empty() || field("license").contains("Apache-2.0"), "{name} has no license file");
        for file in files {
            let text = String::from_utf8_lossy(&fs::read(&file)?).trim_end().to_owned();
            texts.entry(text).or_default().push(format!("{name}, {}", file.strip_prefix(dir)?.display()));
        }
    }
    out.extend(texts.iter().map(|(text, files)| format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), files.join("\n"))));
    Ok(out)
}

fn license_files(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.file_type()?.is_dir() {
            files.extend(license_files(&entry.path())?);
        } else if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with(".rs") {
            files.insert(entry.path());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_c_libraries_and_notices_are_included_and_test_tools_are_not() {
        let text = super::collect("x86_64-unknown-linux-gnu").unwrap();
        for expected in ["\ntokio v1.", ", zstd/LICENSE\n", ", liblz4/lib/LICENSE\n", ", NOTICE.txt\n"] {
            assert!(text.contains(expected), "{expected}");
        }
        assert!(!text.contains("\nproptest v") && !text.contains("\nmilena-log v"));
    }
}
