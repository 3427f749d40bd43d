//! Strimzi's providers for Kubernetes Secrets and ConfigMaps: `${provider:[namespace/]name:glob}`. This crate opens no
//! connections, so the program supplies the function that reads an object.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::fmt;
use std::sync::OnceLock;

use regex_lite::Regex;

/// Returns the decoded `data` of an object.
pub type Reader = fn(Object<'_>) -> Result<BTreeMap<String, String>, Box<dyn Error + Send + Sync>>;

static READER: OnceLock<Reader> = OnceLock::new();

/// Enables the providers in this process. Only the first call has an effect.
pub fn set_reader(reader: Reader) {
    READER.get_or_init(|| reader);
}

/// The kind of object that a provider reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Its values are in base64.
    Secret,
    /// Its values are text.
    ConfigMap,
}

/// The object that a reference names. Both names are safe as segments of a URL.
#[derive(Debug, Clone, Copy)]
pub struct Object<'a> {
    /// The provider's kind.
    pub kind: Kind,
    /// `None` for the pod's own.
    pub namespace: Option<&'a str>,
    /// The object's name.
    pub name: &'a str,
}

pub(super) struct Provider {
    kind: Kind,
    separator: String,
    /// By path. Each is read once, so that a key and its certificate come from the same version.
    objects: HashMap<String, BTreeMap<String, String>>,
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").field("kind", &self.kind).finish_non_exhaustive()
    }
}

impl Provider {
    /// `None` for another class.
    pub(super) fn new(class: &str, separator: Option<&str>) -> Option<Self> {
        let kind = match class {
            "io.strimzi.kafka.KubernetesSecretConfigProvider" => Kind::Secret,
            "io.strimzi.kafka.KubernetesConfigMapConfigProvider" => Kind::ConfigMap,
            _ => return None,
        };
        Some(Self { kind, separator: separator.unwrap_or("\n").to_owned(), objects: HashMap::new() })
    }

    /// Joins the values whose keys match `glob`, in the order of the keys.
    pub(super) fn get(&mut self, path: &str, glob: &str, is_dynamic: bool) -> Result<String, String> {
        let kind = self.kind;
        // The threads that resolve dynamic values must not wait for the network.
        if is_dynamic {
            return Err(format!(
                "A dynamic value cannot refer to a Kubernetes {kind:?}. Set it in the properties file, or mount the \
                 {kind:?} and use DirectoryConfigProvider"
            ));
        }
        let (namespace, name) = path.split_once('/').map_or((None, path), |(namespace, name)| (Some(namespace), name));
        if !is_name(name) || !namespace.is_none_or(is_name) {
            return Err(format!("Invalid path '{path}': a {kind:?} is named as [namespace/]name, in lower case"));
        }
        let pattern =
            compile(glob).ok_or_else(|| format!("The key '{glob}' of {kind:?} {path} is not a valid glob"))?;
        if !self.objects.contains_key(path) {
            let read = READER.get().ok_or("Only the milena program can read from Kubernetes")?;
            let data = read(Object { kind, namespace, name });
            self.objects
                .insert(path.to_owned(), data.map_err(|error| format!("Could not read {kind:?} {path}: {error}"))?);
        }
        let matches = self.objects[path].iter().filter(|(key, _)| pattern.is_match(key));
        Ok(matches.map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(&self.separator))
    }
}

fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-'))
}

/// Compiles a glob of Java's `PathMatcher`. It cannot have a `{a,b}` group, because a reference ends at the first `}`.
fn compile(glob: &str) -> Option<Regex> {
    let literal = |c: char| regex_lite::escape(&c.to_string());
    let mut pattern = String::new();
    let mut rest = glob.chars();
    while let Some(next) = rest.next() {
        match next {
            '*' => pattern += ".*",
            '?' => pattern.push('.'),
            '\\' => pattern += &literal(rest.next()?),
            '{' => return None,
            '[' => {
                let (set, after) = rest.as_str().split_once(']')?;
                pattern += if set.starts_with('!') { "[^" } else { "[" };
                let members = set.strip_prefix('!').unwrap_or(set).chars();
                pattern.extend(members.map(|c| if c == '-' { c.to_string() } else { literal(c) }));
                pattern.push(']');
                rest = after.chars();
            }
            other => pattern += &literal(other),
        }
    }
    Regex::new(&format!("^{pattern}$")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(path: &str, glob: &str) -> Result<String, String> {
        let data = ["b.crt", "a.crt", "a-crt", "a.key"].map(|key| (key.to_owned(), key.to_owned())).into();
        let mut provider =
            Provider { kind: Kind::Secret, separator: " ".to_owned(), objects: [(path.to_owned(), data)].into() };
        provider.get(path, glob, false)
    }

    #[test]
    fn a_key_is_a_glob() {
        for (glob, keys) in [
            ("a.crt", "a.crt"),
            ("**.crt", "a.crt b.crt"),
            ("a?crt", "a-crt a.crt"),
            ("[a-c].k*", "a.key"),
            ("[!a]*", "b.crt"),
            ("[^a][-_]*", "a-crt"),
            (r"a\.key", "a.key"),
            (r"\*", ""),
            ("crt", ""),
        ] {
            assert_eq!(get("ns/name", glob).as_deref(), Ok(keys), "{glob}");
        }
    }

    #[test]
    fn malformed_globs_and_paths_are_errors() {
        for glob in ["[a", "[]", "[z-a]", "{a,b", "a\\"] {
            assert!(get("name", glob).unwrap_err().contains("not a valid glob"), "{glob}");
        }
        for path in ["", "/name", "ns/", "a/b/c", "../name", "Name", "name?watch"] {
            assert!(get(path, "*").unwrap_err().starts_with("Invalid path"), "{path}");
        }
    }
}
