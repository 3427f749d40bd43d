//! The path under which a proxy serves the console.

use std::str::FromStr;

use crate::place::{CLUSTERS, below};
use crate::router;

const MAX_BYTES: usize = 256;

/// A path such as `/kafka`, or none. It needs no escaping in a link, a header or a cookie.
#[derive(Debug, Clone, Default)]
pub struct PathPrefix(String);

/// Why a text is not a path prefix.
#[derive(Debug, thiserror::Error)]
pub enum PrefixError {
    /// It is not a plain path.
    #[error("expected a path such as /kafka, of at most {MAX_BYTES} ASCII letters, digits and `/-._~:@`")]
    Malformed,
    /// A request with the prefix would look like one from which the proxy has stripped it.
    #[error("the console has pages under this path; choose another, such as /kafka")]
    Taken,
}

impl FromStr for PathPrefix {
    type Err = PrefixError;

    fn from_str(text: &str) -> Result<Self, PrefixError> {
        let inner = text.trim().trim_matches('/');
        if inner.is_empty() {
            return Ok(Self::default());
        }
        let path = format!("/{inner}");
        let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~:@".contains(c));
        if !is_plain || path.len() > MAX_BYTES || inner.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(PrefixError::Malformed);
        }
        if router::paths().chain([CLUSTERS]).any(|own| below(own, &path).is_some()) {
            return Err(PrefixError::Taken);
        }
        Ok(Self(path))
    }
}

impl PathPrefix {
    /// Empty, or with a leading and no trailing slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A request's path without the prefix, whether or not a proxy has stripped it.
    pub(crate) fn strip<'p>(&self, path: &'p str) -> &'p str {
        let path = below(path, &self.0).unwrap_or(path);
        // `location /kafka { proxy_pass http://console/; }` doubles the slash.
        if path.starts_with("//") { &path[1..] } else { path }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_a_plain_path_that_no_page_has() {
        for (text, expected) in [("", ""), ("/", ""), ("kafka", "/kafka"), (" /a/b/ ", "/a/b"), ("//a.test", "/a.test")]
        {
            assert_eq!(text.parse::<PathPrefix>().unwrap().as_str(), expected);
        }
        for text in ["http://a.test/b", "/a/../b", "/a b", "/a;b", "/\\a", "/a?b", "/%2f", "/é", &"a".repeat(MAX_BYTES)]
        {
            assert!(matches!(text.parse::<PathPrefix>(), Err(PrefixError::Malformed)), "{text}");
        }
        for text in ["/topics", "/assets", "/login", "/clusters"] {
            assert!(matches!(text.parse::<PathPrefix>(), Err(PrefixError::Taken)), "{text}");
        }
    }

    #[test]
    fn only_whole_segments_are_stripped() {
        let prefix: PathPrefix = "/top".parse().unwrap();
        assert_eq!(["/top/topics", "/topics", "//topics"].map(|path| prefix.strip(path)), ["/topics"; 3]);
        assert_eq!(["/top", "/top/", "/", "//"].map(|path| prefix.strip(path)), ["/"; 4]);
    }
}
