//! Limits on the length of functions and files, and on the methods of `Partition`. Blank lines and comments are free,
//! so that no limit rewards packing.

use std::ops::Range;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};

use crate::{sources, table};

const FUNCTION_LIMIT: usize = 100;
const FILE_LIMIT: usize = 800;
const PARTITION_METHOD_LIMIT: usize = 150;

/// The limit that `tidy.toml` gives a file or function, if any.
fn exception(tidy: &toml::Table, kind: &str, name: &str) -> Option<usize> {
    let entry = tidy.get(kind)?.get(name)?;
    let reason = entry.get("reason").and_then(|r| r.as_str()).unwrap_or_default();
    assert!(!reason.is_empty(), "tidy.toml: {name} has no reason");
    entry.get("lines").and_then(toml::Value::as_integer).and_then(|n| usize::try_from(n).ok())
}

fn count_code(lines: &[&str]) -> usize {
    lines.iter().map(|line| line.trim()).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[derive(Default)]
struct Functions {
    /// Each with the indexes of its lines.
    found: Vec<(String, Range<usize>)>,
}

impl Functions {
    fn add(&mut self, signature: &syn::Signature, block: &syn::Block) {
        let lines = signature.span().start().line - 1..block.span().end().line;
        self.found.push((signature.ident.to_string(), lines));
    }
}

impl<'a> Visit<'a> for Functions {
    fn visit_item_fn(&mut self, item: &'a syn::ItemFn) {
        self.add(&item.sig, &item.block);
        visit::visit_item_fn(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'a syn::ImplItemFn) {
        self.add(&item.sig, &item.block);
        visit::visit_impl_item_fn(self, item);
    }

    fn visit_trait_item_fn(&mut self, item: &'a syn::TraitItemFn) {
        if let Some(block) = &item.default {
            self.add(&item.sig, block);
        }
        visit::visit_trait_item_fn(self, item);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn functions_have_at_most_a_hundred_lines() {
    let tidy = table("tidy.toml");
    let mut long = Vec::new();
    for (file, text) in sources() {
        let parsed = syn::parse_file(&text).unwrap_or_else(|e| panic!("{file}: {e}"));
        let mut functions = Functions::default();
        functions.visit_file(&parsed);

        let all_lines = Vec::from_iter(text.lines());
        for (name, span) in functions.found {
            let lines = count_code(&all_lines[span]);
            let limit = exception(&tidy, "functions", &format!("{file}::{name}")).unwrap_or(FUNCTION_LIMIT);
            if lines > limit {
                long.push(format!("{file}::{name} has {lines} lines"));
            }
        }
    }
    assert!(long.is_empty(), "{}", long.join("\n"));
}

#[test]
fn files_have_at_most_eight_hundred_lines() {
    let tidy = table("tidy.toml");
    let mut long = Vec::new();
    for (file, text) in sources() {
        let lines = count_code(&Vec::from_iter(text.lines()));
        if lines > exception(&tidy, "files", &file).unwrap_or(FILE_LIMIT) {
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
