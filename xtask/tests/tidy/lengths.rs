//! Limits on the length of files, and on the methods of `Partition`. Blank lines and comments are free, so that no limit
//! rewards packing. Clippy limits the length of functions.

use crate::sources;

const FILE_LIMIT: usize = 800;
const PARTITION_METHOD_LIMIT: usize = 150;

#[test]
fn files_have_at_most_eight_hundred_lines() {
    let mut long = Vec::new();
    for (file, text) in sources() {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        if lines > FILE_LIMIT {
            long.push(format!("{file} has {lines} lines"));
        }
    }
    assert!(long.is_empty(), "{}", long.join("\n"));
}

/// The methods in the top-level `impl Partition` blocks of a file. Those of its test module are not among them.
fn count_partition_methods(file: &syn::File) -> usize {
    let mut methods = 0;
    for item in &file.items {
        if let syn::Item::Impl(block) = item
            && block.trait_.is_none()
            && let syn::Type::Path(name) = &*block.self_ty
            && name.path.segments.last().is_some_and(|last| last.ident == "Partition")
        {
            methods += block.items.iter().filter(|item| matches!(item, syn::ImplItem::Fn(_))).count();
        }
    }
    methods
}

#[test]
fn partition_has_at_most_a_hundred_and_fifty_methods() {
    let mut methods = 0;
    for (file, text) in sources() {
        let Some(path) = file.strip_prefix("crates/replica/src/") else { continue };
        let is_for_tests = path.trim_end_matches(".rs").split('/').any(|name| name == "tests" || name == "testing");
        if !is_for_tests {
            let parsed = syn::parse_file(&text).unwrap_or_else(|e| panic!("{file}: {e}"));
            methods += count_partition_methods(&parsed);
        }
    }

    assert!(methods > 0, "the methods of `Partition` were not found");
    assert!(
        methods <= PARTITION_METHOD_LIMIT,
        "`Partition` has {methods} methods; give a feature a view, as listed in crates/replica/src/partition.rs"
    );
}
