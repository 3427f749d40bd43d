//! A tree of named texts, and paths with wildcards in it.

use std::collections::BTreeMap;
use std::rc::Rc;

use regex_lite::Regex;

/// Clones of a directory share its children.
#[derive(Clone)]
pub(super) enum Node {
    File(String),
    Directory(Rc<BTreeMap<String, Node>>),
}

pub(super) fn file(text: impl ToString) -> Node {
    Node::File(text.to_string())
}

pub(super) fn directory(children: impl IntoIterator<Item = (impl ToString, Node)>) -> Node {
    Node::Directory(Rc::new(
        children.into_iter().map(|(name, node)| (name.to_string(), node)).collect::<BTreeMap<_, _>>(),
    ))
}

impl Node {
    pub(super) fn is_directory(&self) -> bool {
        matches!(self, Self::Directory(_))
    }

    /// In the order of their names.
    pub(super) fn children(&self) -> impl Iterator<Item = (&String, &Self)> {
        match self {
            Self::File(_) => Default::default(),
            Self::Directory(children) => children.iter(),
        }
    }
}

/// A node and the way to it.
#[derive(Clone)]
pub(super) struct Location<'t> {
    root: &'t Node,
    steps: Vec<(&'t String, &'t Node)>,
}

impl<'t> Location<'t> {
    pub(super) fn root(root: &'t Node) -> Self {
        Self { root, steps: Vec::new() }
    }

    pub(super) fn node(&self) -> &'t Node {
        self.steps.last().map_or(self.root, |(_, node)| node)
    }

    pub(super) fn name(&self) -> &'t str {
        self.steps.last().map_or("/", |(name, _)| name)
    }

    pub(super) fn path(&self) -> String {
        format!("/{}", Vec::from_iter(self.steps.iter().map(|(name, _)| name.as_str())).join("/"))
    }

    /// The matches of a path, which is absolute or starts here.
    pub(super) fn resolve(&self, path: &str) -> Vec<Self> {
        let mut found = vec![if path.starts_with('/') { Self::root(self.root) } else { self.clone() }];
        for part in path.split('/').filter(|part| !["", "."].contains(part)) {
            if part == ".." {
                found.iter_mut().for_each(|it| _ = it.steps.pop());
                found.dedup_by_key(|it| it.path());
                continue;
            }
            let pattern = glob(part);
            let is_match = |name: &str| name == part || pattern.as_ref().is_some_and(|it| it.is_match(name));
            for parent in std::mem::take(&mut found) {
                let children = parent.node().children().filter(|(name, _)| is_match(name));
                found.extend(
                    children.map(|child| Self { root: self.root, steps: [&parent.steps[..], &[child]].concat() }),
                );
            }
        }
        found
    }
}

/// Supports `*`, `?`, `{a,b}`, and `\` before a literal character. Returns `None` for a malformed pattern.
fn glob(text: &str) -> Option<Regex> {
    let mut pattern = String::new();
    let mut is_in_braces = false;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' => pattern += ".*",
            '?' => pattern += ".",
            '{' | '}' => {
                is_in_braces = c == '{';
                pattern += if is_in_braces { "(?:" } else { ")" };
            }
            ',' if is_in_braces => pattern += "|",
            '\\' => pattern += &regex_lite::escape(&chars.next()?.to_string()),
            _ => pattern += &regex_lite::escape(&c.to_string()),
        }
    }
    Regex::new(&format!("(?s)^{pattern}$")).ok()
}
