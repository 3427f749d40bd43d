//! The patterns with which mirrors and policies select names.

/// Names that match an included pattern and no excluded one. In a pattern, `*` stands for any text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameFilter {
    /// Without any, all names are included.
    pub included: Vec<String>,
    /// A name that matches one of these is never selected.
    pub excluded: Vec<String>,
}

impl NameFilter {
    /// Whether the filter selects `name`.
    pub fn matches(&self, name: &str) -> bool {
        let any = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, name));
        (self.included.is_empty() || any(&self.included)) && !any(&self.excluded)
    }
}

pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (inner, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(middle) = name.strip_prefix(first).and_then(|name| name.strip_suffix(last)) else { return false };
    inner.split('*').try_fold(middle, |left, part| Some(left.split_once(part)?.1)).is_some()
}
