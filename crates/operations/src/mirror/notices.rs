//! The notices of a mirror: what it does not copy, and why.

use std::fmt;

use milena_config::mirror::NoticeKind;

/// Limit on the lines of one kind. A broker's own count of further notices is the last of them.
const MAX_LINES: usize = 21;

/// A resource that is not copied. The texts are a broker's, and can be anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notice {
    /// The class of the cause.
    pub kind: String,
    /// The name of a topic or a group.
    pub resource: String,
    /// The cause.
    pub detail: String,
}

impl Notice {
    /// `None` for a kind of a later release.
    pub fn known_kind(&self) -> Option<NoticeKind> {
        NoticeKind::parse(&self.kind)
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, resource, detail } = self;
        if resource.is_empty() { write!(f, "{kind}: {detail}") } else { write!(f, "{kind} {resource}: {detail}") }
    }
}

/// A broker lists the notices of a kind together.
pub(super) fn lines(notices: &[&Notice]) -> Vec<String> {
    let mut lines = Vec::new();
    for same in notices.chunk_by(|one, other| one.kind == other.kind) {
        let shown = if same.len() > MAX_LINES { MAX_LINES - 1 } else { same.len() };
        lines.extend(same[..shown].iter().map(ToString::to_string));
        if shown < same.len() {
            lines.push(format!("{}: and {} more", same[0].kind, same.len() - shown));
        }
    }
    lines
}
