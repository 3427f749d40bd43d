//! `LineMessageReader`: parses the input lines of kafka-console-producer into records.

use std::collections::BTreeMap;

use milena_cli::connect::Properties;
use milena_cli::input::lines::{Layout, LineError};
use regex_lite::Regex;

use super::{JavaException, java};

/// The default line reader class.
pub(crate) const CLASS: &str = "org.apache.kafka.tools.LineMessageReader";

/// Builds the line layout from the reader's properties.
pub(crate) fn layout(properties: &Properties) -> Result<Layout, JavaException> {
    let given = properties.iter().map(|(key, value)| (&**key, &**value)).collect::<BTreeMap<_, _>>();
    let text = |key: &str, default: &str| given.get(key).map_or(default, |text| text).to_owned();
    let is_set = |key: &str| given.get(key).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
    let key_separator = text("key.separator", "\t");
    let delimiter = text("headers.delimiter", "\t");
    let separator = text("headers.separator", ",");
    let header_key_separator = text("headers.key.separator", ":");
    let null_marker = given.get("null.marker").map(|marker| (*marker).to_owned());
    let pattern = Regex::new(&separator)
        .map_err(|error| JavaException::new("java.util.regex.PatternSyntaxException", error.to_string()))?;
    let marker = null_marker.as_ref();
    let equal = [
        (delimiter == separator, "headers.delimiter and headers.separator"),
        (delimiter == header_key_separator, "headers.delimiter and headers.key.separator"),
        (separator == header_key_separator, "headers.separator and headers.key.separator"),
        (Some(&key_separator) == marker, "null.marker and key.separator"),
        (Some(&separator) == marker, "null.marker and headers.separator"),
        (Some(&delimiter) == marker, "null.marker and headers.delimiter"),
        (Some(&header_key_separator) == marker, "null.marker and headers.key.separator"),
    ];
    if let Some((_, which)) = equal.into_iter().find(|(equal, _)| *equal) {
        return Err(JavaException::new(java::KAFKA_EXCEPTION, format!("{which} may not be equal")));
    }
    Ok(Layout {
        headers_delimiter: is_set("parse.headers").then_some(delimiter),
        headers_separator: pattern,
        header_key_separator,
        key_separator: is_set("parse.key").then_some(key_separator),
        null_marker,
        lenient: is_set("ignore.error"),
    })
}

/// The exception for an invalid line.
pub(crate) fn exception(error: LineError, layout: &Layout, line: &str, number: u64) -> JavaException {
    let missing = |part: &str| format!("No {part} found on line number {number}: '{line}'");
    let message = match error {
        LineError::NoHeadersDelimiter => missing("headers delimiter"),
        LineError::NoKeySeparator => missing("key separator"),
        LineError::NoHeaderKeySeparator(pair) => {
            format!("No header key separator found in pair '{pair}' on line number {number}")
        }
        LineError::NullHeaderKey => {
            let marker = layout.null_marker.as_deref().unwrap_or_default();
            format!("Header keys should not be equal to the null marker '{marker}' as they can't be null")
        }
        LineError::NotText => unreachable!("the line is text"),
    };
    JavaException::with_layout(java::KAFKA_EXCEPTION, message)
}

/// Splits a line further, because Java also ends lines at a lone `\r`.
pub(crate) fn lines(line: &str) -> impl Iterator<Item = &str> {
    line.split('\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(pairs: &[(&str, &str)]) -> Properties {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn properties_define_the_line_layout() {
        let plain = layout(&properties(&[])).unwrap();
        assert_eq!((plain.key_separator, plain.headers_delimiter, plain.lenient), (None, None, false));
        let given =
            [("parse.key", " TRUE "), ("key.separator", "|"), ("parse.headers", "true"), ("ignore.error", "true")];
        let layout = layout(&properties(&given)).unwrap();
        assert_eq!(layout.key_separator.as_deref(), Some("|"));
        assert_eq!(layout.headers_delimiter.as_deref(), Some("\t"));
        assert!(layout.lenient);
    }

    #[test]
    fn separators_must_differ() {
        let error = |pairs: &[(&str, &str)]| layout(&properties(pairs)).unwrap_err().message;
        let message = "headers.separator and headers.key.separator may not be equal";
        assert_eq!(error(&[("headers.separator", ":")]), message);
        assert_eq!(error(&[("null.marker", "\t")]), "null.marker and key.separator may not be equal");
        assert!(layout(&properties(&[("headers.separator", "(")])).is_err());
    }

    #[test]
    fn lines_end_as_in_java() {
        let read = |text| lines(text).collect::<Vec<_>>();
        assert_eq!(read("a\rb\r"), ["a", "b", ""]);
        assert_eq!(read(""), [""]);
        assert_eq!(read("a"), ["a"]);
    }
}
