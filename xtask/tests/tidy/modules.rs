//! The top-level modules of a server crate form layers: no import cycle runs through two of them. A module and its own
//! children may refer to each other, and code under `#[cfg(test)]` may refer to anything.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ImplItem, Item, UseTree};

use crate::graph::{Graph, shortest_path};
use crate::sources;

const NOT_SERVER_CRATES: [&str; 8] =
    ["cli", "client", "kafka-tools", "milena", "protocol", "records", "system-tests", "testkit"];

/// A path from the crate root, by segment.
type ModulePath = Vec<String>;

/// A use of a name of the crate root, which is a top-level module or an item that `lib.rs` imports.
struct Reference {
    from: ModulePath,
    name: String,
    /// File and line.
    location: String,
}

/// Collects the references of one crate, file by file.
#[derive(Default)]
struct Collector {
    file: String,
    module: ModulePath,
    test_modules: Vec<ModulePath>,
    /// The module that each name imported by `lib.rs` comes from.
    reexports: BTreeMap<String, String>,
    references: Vec<Reference>,
}

impl Collector {
    /// Records `path` if it leads through the crate root.
    fn add(&mut self, path: &[String], line: usize) {
        let path = path.strip_prefix(&["self".to_owned()]).unwrap_or(path);
        let supers = path.iter().take_while(|segment| *segment == "super").count();
        let name = match path.first() {
            Some(first) if first == "crate" => path.get(1),
            _ if supers > 0 && supers == self.module.len() => path.get(supers),
            _ => None,
        };
        if let Some(name) = name {
            let location = format!("{}:{line}", self.file);
            self.references.push(Reference { from: self.module.clone(), name: name.clone(), location });
        }
    }

    fn add_use(&mut self, prefix: &[String], tree: &UseTree, line: usize) {
        let (last, alias) = match tree {
            UseTree::Path(path) => {
                return self.add_use(&[prefix, &[path.ident.to_string()]].concat(), &path.tree, line);
            }
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_use(prefix, tree, line)),
            UseTree::Name(name) => (name.ident.to_string(), name.ident.to_string()),
            UseTree::Rename(rename) => (rename.ident.to_string(), rename.rename.to_string()),
            UseTree::Glob(_) => ("*".to_owned(), "*".to_owned()),
        };
        let path = [prefix, &[last]].concat();
        self.add(&path, line);
        if self.module.is_empty() {
            assert_ne!(alias, "*", "{}:{line}: a glob import hides which module a name comes from", self.file);
            let origin = path.iter().find(|segment| !["crate", "self"].contains(&segment.as_str()));
            self.reexports.extend(origin.map(|origin| (alias, origin.clone())));
        }
    }
}

/// Whether the attributes include `#[cfg(test)]` or `#[cfg(all(test, ...))]`.
fn is_test_only(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    let mut conditions = lists.filter(|list| list.path.is_ident("cfg")).map(|list| list.tokens.to_string());
    conditions.any(|condition| condition == "test" || condition.replace(' ', "").starts_with("all(test,"))
}

fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

impl<'a> Visit<'a> for Collector {
    fn visit_item(&mut self, item: &'a Item) {
        if !is_test_only(attributes(item)) {
            visit::visit_item(self, item);
        } else if let Item::Mod(module) = item {
            self.test_modules.push([&self.module[..], &[module.ident.to_string()]].concat());
        }
    }

    fn visit_impl_item(&mut self, item: &'a ImplItem) {
        if !matches!(item, ImplItem::Fn(function) if is_test_only(&function.attrs)) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &'a syn::ItemMod) {
        self.module.push(item.ident.to_string());
        visit::visit_item_mod(self, item);
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        self.add_use(&[], &item.tree, item.use_token.span.start().line);
    }

    /// `pub(in crate::module)` is not an import.
    fn visit_visibility(&mut self, _: &'a syn::Visibility) {}

    fn visit_path(&mut self, path: &'a syn::Path) {
        let segments: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        self.add(&segments, path.segments[0].ident.span().start().line);
        visit::visit_path(self, path);
    }

    /// Finds the paths in the arguments of macros and attributes, which are not parsed.
    fn visit_token_stream(&mut self, tokens: &'a TokenStream) {
        let (mut path, mut colons, mut line) = (Vec::new(), 0, 0);
        for token in tokens.clone() {
            match &token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                TokenTree::Ident(segment) if std::mem::take(&mut colons) == 2 => path.push(segment.to_string()),
                _ => {
                    self.add(&std::mem::take(&mut path), line);
                    (colons, line) = (0, token.span().start().line);
                    match &token {
                        TokenTree::Ident(first) => path.push(first.to_string()),
                        TokenTree::Group(group) => Visit::visit_token_stream(self, &group.stream()),
                        _ => {}
                    }
                }
            }
        }
        self.add(&path, line);
    }
}

/// The import cycles of a crate, each with the location of its imports. `files` are paths below `src/`, with their text.
fn cycles(files: &[(&str, &str)]) -> Vec<String> {
    let mut collector = Collector::default();
    for (file, text) in files {
        let segments = file.trim_end_matches(".rs").split('/').filter(|name| *file != "lib.rs" && *name != "mod");
        (collector.file, collector.module) = ((*file).to_owned(), segments.map(str::to_owned).collect());
        collector.visit_file(&syn::parse_file(text).unwrap_or_else(|error| panic!("{file}: {error}")));
    }
    let (mut graph, mut locations) = (Graph::new(), BTreeMap::new());
    for Reference { from, name, location } in &collector.references {
        if from.is_empty() || collector.test_modules.iter().any(|module| from.starts_with(module)) {
            continue;
        }
        assert_ne!(name, "*", "{location}: a glob import of the crate root hides which modules are used");
        // A module and a function that it exports may have the same name.
        let to = collector.reexports.get(name).unwrap_or(name);
        if from[0] != *to {
            graph.entry(from[0].clone()).or_default().insert(to.clone());
            locations.entry((from[0].as_str(), to.as_str())).or_insert(location.as_str());
        }
    }
    let (mut reported, mut found) = (BTreeSet::new(), Vec::new());
    for cycle in graph.keys().filter_map(|module| shortest_path(&graph, module, module)) {
        if reported.insert(BTreeSet::from_iter(cycle.clone())) {
            let imports: Vec<&str> = cycle.windows(2).map(|edge| locations[&(edge[0], edge[1])]).collect();
            found.push(format!("{} ({})", cycle.join(" -> "), imports.join(", ")));
        }
    }
    found
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn server_crates_have_no_import_cycle_between_top_level_modules() {
    let sources = sources();
    let mut crates: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, text) in &sources {
        if let Some((name, file)) = path.strip_prefix("crates/").and_then(|path| path.split_once("/src/")) {
            crates.entry(name).or_default().push((file, text));
        }
    }
    crates.retain(|name, _| !NOT_SERVER_CRATES.contains(name));
    assert!(crates.contains_key("log"), "the server's sources were not found");
    let mut found = Vec::new();
    for (name, files) in crates {
        found.extend(cycles(&files).iter().map(|cycle| format!("{name}: {cycle}")));
    }
    assert!(found.is_empty(), "import cycles:\n{}", found.join("\n"));
}

/// The cycles of a crate in which `high` imports `middle` and `middle` imports `low`, with one more file.
fn cycles_with(file: &str, text: &str) -> Vec<String> {
    cycles(&[
        ("lib.rs", "mod high; mod low; mod middle; pub use high::{High, Other as Renamed}; struct Root(high::High);"),
        ("high.rs", "use crate::middle::Middle;"),
        ("middle/mod.rs", "use super::low::Low;"),
        ("low.rs", "mod child; #[cfg(test)] mod tests; use child::Child;"),
        (file, text),
    ])
}

#[test]
fn every_kind_of_reference_closes_a_cycle() {
    for text in [
        "use crate::high::High;",
        "use crate::{Root, high::{self, High}};",
        "use super::super::high::*;",
        "use crate::High;",
        "fn f() -> Vec<crate::Renamed> {}",
        "fn f() { super::super::high::f() }",
        "mod inner { use super::super::super::High; }",
        "fn f() { assert!(g(Root { field: crate::high::f() })) }",
        "#[cfg(not(test))] use crate::high;",
    ] {
        let expected = "high -> middle -> low -> high (high.rs:1, middle/mod.rs:1, low/child.rs:1)";
        assert_eq!(cycles_with("low/child.rs", text), [expected], "{text}");
    }
}

#[test]
fn references_to_parents_and_from_tests_close_no_cycle() {
    for (file, text) in [
        ("low/child.rs", "use super::Low; use crate::low::f; use crate::Root;"),
        ("low/child.rs", "use super::high::High; use other::high::High;"),
        ("low/child.rs", "/// [`crate::High`]\nfn f() {}"),
        ("low/child.rs", "#[cfg(test)] use crate::High; #[cfg(test)] mod tests { use crate::High; }"),
        ("low/child.rs", "impl Child { #[cfg(all(test, unix))] fn f(_: crate::High) {} }"),
        ("low/tests.rs", "use crate::High;"),
        ("low/tests/more.rs", "use crate::*;"),
    ] {
        assert_eq!(cycles_with(file, text), [""; 0], "{text}");
    }
}
