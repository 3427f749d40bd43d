//! Environment variables as a value, so that tests need not change those of the process.

use std::collections::BTreeMap;

/// The variables that name credentials, endpoints and proxies.
#[derive(Clone, Default)]
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// The variables of this process.
    pub fn of_process() -> Self {
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect()
    }

    /// The trimmed value, unless it is empty. A Kubernetes Secret often ends with a line break.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(crate) fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// The path in a variable, or else `default`. Either may begin with `~/`.
    pub(crate) fn path(&self, name: &str, default: &str) -> Option<String> {
        let path = self.get(name).unwrap_or(default);
        path.strip_prefix("~/").map_or(Some(path.to_owned()), |rest| Some(format!("{}/{rest}", self.get("HOME")?)))
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Variables {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        Self(pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}
