//! Makes untrusted text safe to print. Clients choose group names, client ids and config values, and a terminal acts on the
//! control characters in them.
//!
//! The escapes (`\n`, `\u001b`) are also valid inside JSON and double-quoted YAML strings, where they keep the value. A
//! backslash is not escaped, so ordinary text is unchanged and escaping twice does no harm.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use unicode_width::UnicodeWidthStr;

/// Control characters, line separators, bidirectional controls, and the code points that YAML forbids.
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A name, value or message as one line of visible text.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_if(text, needs_escape)
}

/// As [`escape`], for finished output, whose line feeds and tabs are layout.
pub(super) fn escape_except_layout(text: &str) -> Cow<'_, str> {
    escape_if(text, |c| needs_escape(c) && !matches!(c, '\n' | '\t'))
}

fn escape_if(text: &str, escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&escaped) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !escaped(c) => out.push(c),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ => drop(write!(out, "\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(out)
}

/// A cell in one of the fixed layouts of Kafka's tools. It is displayed escaped, and `{:width$}` pads it on the right by
/// terminal columns, so that wide characters align.
#[derive(Debug, Clone, Copy)]
pub struct Cell<'t>(pub &'t str);

impl fmt::Display for Cell<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = escape(self.0);
        let padding = f.width().unwrap_or(0).saturating_sub(text.width());
        write!(f, "{text}{:padding$}", "")
    }
}

/// The width of a column of [`Cell`]s, at least `min`.
pub fn column_width<'t>(min: usize, cells: impl IntoIterator<Item = &'t str>) -> usize {
    /// `format!` panics at widths above 65,535. A longer cell is printed whole and overflows its column.
    const MAX: usize = 1 << 15;
    cells.into_iter().map(|cell| escape(cell).width()).max().unwrap_or(0).clamp(min, MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_bidirectional_characters_are_escaped() {
        assert_eq!(escape("a\nb\r\t\x1b[2J\0\x7f\u{9b}"), r"a\nb\r\t\u001b[2J\u0000\u007f\u009b");
        assert_eq!(escape("\u{202e}\u{2066}\u{200f}\u{2028}"), r"\u202e\u2066\u200f\u2028");
        assert_eq!(escape_except_layout("a\tb\r\n"), "a\tb\\r\n");
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in [r"C:\new", "grüße 注文 שלום", "👩\u{200d}🔬", "\"'", ""] {
            assert_eq!(escape(text), text);
        }
    }

    #[test]
    fn cells_are_padded_by_terminal_columns() {
        let cells = ["注文", "e\u{301}", "a\nbc"];
        let width = column_width(0, cells);
        assert_eq!(cells.map(|cell| format!("{:width$}|", Cell(cell))), ["注文 |", "e\u{301}    |", "a\\nbc|"]);
    }

    #[test]
    fn the_longest_name_is_printed_whole() {
        let name = "\x1b".repeat(32_767);
        let width = column_width(15, [&*name]);
        assert_eq!(format!("{:width$}", Cell(&name)), r"\u001b".repeat(32_767));
    }
}
