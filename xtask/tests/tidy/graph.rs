//! Directed graphs of crates or modules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The successors of each node, by name.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

/// A shortest path of at least one edge, including both ends. If `from` equals `to`, it is a cycle.
pub(crate) fn shortest_path<'g>(graph: &'g Graph, from: &'g str, to: &str) -> Option<Vec<&'g str>> {
    let mut seen = BTreeSet::new();
    let mut paths = VecDeque::from([vec![from]]);
    while let Some(path) = paths.pop_front() {
        for next in graph.get(path[path.len() - 1]).into_iter().flatten().filter(|next| seen.insert(*next)) {
            let longer = [&path[..], &[next.as_str()]].concat();
            if next == to {
                return Some(longer);
            }
            paths.push_back(longer);
        }
    }
    None
}
