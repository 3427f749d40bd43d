//! Parses text lines into headers, key and value.

use std::borrow::Cow;

use memchr::memmem;
use regex_lite::Regex;
use smallvec::SmallVec;

use super::{InputHeader, InputRecord};

/// The layout of a line: headers, delimiter, key, separator, value.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The delimiter after the headers, or `None` if lines have no headers.
    pub headers_delimiter: Option<String>,
    /// The separator between two headers.
    pub headers_separator: Regex,
    /// The separator between a header's key and its value.
    pub header_key_separator: String,
    /// The separator after the key, or `None` if lines have no key.
    pub key_separator: Option<String>,
    /// The text that represents a null key, value, header list or header value.
    pub null_marker: Option<String>,
    /// Whether a missing separator means that the part is absent, instead of being an error.
    pub lenient: bool,
}

/// Why a line is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineError {
    /// The delimiter after the headers is missing.
    NoHeadersDelimiter,
    /// The separator after the key is missing.
    NoKeySeparator,
    /// This header has no separator between its key and value.
    NoHeaderKeySeparator(String),
    /// A header key equals the null marker.
    NullHeaderKey,
    /// Headers that are not UTF-8.
    NotText,
}

impl Layout {
    /// Parses a line, given without its line ending.
    ///
    /// # Errors
    /// The line does not match the layout.
    pub fn read<'l>(&self, line: &'l [u8]) -> Result<InputRecord<'l>, LineError> {
        let (headers, rest) = self.part(line, self.headers_delimiter.as_deref(), LineError::NoHeadersDelimiter)?;
        let (key, value) = self.part(rest, self.key_separator.as_deref(), LineError::NoKeySeparator)?;
        let headers = match headers.filter(|headers| !self.is_null(headers)) {
            Some(headers) => self.headers(std::str::from_utf8(headers).map_err(|_| LineError::NotText)?)?,
            None => SmallVec::new(),
        };
        let given = |part: &&[u8]| !self.is_null(part);
        Ok(InputRecord {
            key: key.filter(given).map(Cow::Borrowed),
            value: Some(value).filter(given).map(Cow::Borrowed),
            headers,
            ..InputRecord::default()
        })
    }

    /// Splits the line at the first `separator`.
    fn part<'l>(
        &self,
        line: &'l [u8],
        separator: Option<&str>,
        missing: LineError,
    ) -> Result<(Option<&'l [u8]>, &'l [u8]), LineError> {
        let Some(separator) = separator else { return Ok((None, line)) };
        match memmem::find(line, separator.as_bytes()) {
            Some(at) => Ok((Some(&line[..at]), &line[at + separator.len()..])),
            None if self.lenient => Ok((None, line)),
            None => Err(missing),
        }
    }

    fn is_null(&self, part: &[u8]) -> bool {
        self.null_marker.as_ref().is_some_and(|marker| marker.as_bytes() == part)
    }

    fn headers<'l>(&self, text: &'l str) -> Result<SmallVec<[InputHeader<'l>; 4]>, LineError> {
        let mut pairs: SmallVec<[&str; 4]> = self.headers_separator.split(text).collect();
        // Like Java's `split`, drop trailing empty strings unless the separator never matched.
        let split = pairs.len() > 1;
        while split && pairs.last().is_some_and(|pair| pair.is_empty()) {
            pairs.pop();
        }
        pairs.into_iter().map(|pair| self.header(pair)).collect()
    }

    fn header<'l>(&self, pair: &'l str) -> Result<InputHeader<'l>, LineError> {
        match pair.split_once(&self.header_key_separator) {
            Some((key, _)) if self.is_null(key.as_bytes()) => Err(LineError::NullHeaderKey),
            Some((key, value)) => {
                let value = Some(value.as_bytes()).filter(|value| !self.is_null(value));
                Ok((key.into(), value.map(Cow::Borrowed)))
            }
            None if self.lenient => Ok((pair.into(), None)),
            None => Err(LineError::NoHeaderKeySeparator(pair.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> Layout {
        Layout {
            headers_delimiter: Some("\t".to_owned()),
            headers_separator: Regex::new(",").unwrap(),
            header_key_separator: ":".to_owned(),
            key_separator: Some("=".to_owned()),
            null_marker: Some("-".to_owned()),
            lenient: false,
        }
    }

    /// Formats the key, value and headers, with `null` for absent parts.
    fn read(layout: &Layout, line: &str) -> Result<String, LineError> {
        let text = |bytes: &Option<Cow<'_, [u8]>>| {
            bytes.as_ref().map_or("null".to_owned(), |bytes| String::from_utf8_lossy(bytes).into_owned())
        };
        let parsed = layout.read(line.as_bytes())?;
        let headers: String = parsed.headers.iter().map(|(key, value)| format!(" {key}:{}", text(value))).collect();
        Ok(format!("{}={}{headers}", text(&parsed.key), text(&parsed.value)))
    }

    #[test]
    fn a_line_has_headers_then_the_key_then_the_value() {
        assert_eq!(read(&layout(), "a:1,b:2:3\tk=v=w").unwrap(), "k=v=w a:1 b:2:3");
        assert_eq!(read(&layout(), "a:\t=").unwrap(), "= a:");
        let plain = Layout { headers_delimiter: None, key_separator: None, ..layout() };
        assert_eq!(read(&plain, "a:1\tk=v").unwrap(), "null=a:1\tk=v");
    }

    #[test]
    fn the_null_marker_means_null() {
        assert_eq!(read(&layout(), "-\t-=-").unwrap(), "null=null");
        assert_eq!(read(&layout(), "a:-\tk=v").unwrap(), "k=v a:null");
        assert_eq!(read(&layout(), "-:1\tk=v"), Err(LineError::NullHeaderKey));
    }

    #[test]
    fn a_missing_separator_is_an_error_unless_lenient() {
        assert_eq!(read(&layout(), "k=v"), Err(LineError::NoHeadersDelimiter));
        assert_eq!(read(&layout(), "a:1\tv"), Err(LineError::NoKeySeparator));
        assert_eq!(read(&layout(), "a:1,b\tk=v"), Err(LineError::NoHeaderKeySeparator("b".to_owned())));
        let lenient = Layout { lenient: true, ..layout() };
        assert_eq!(read(&lenient, "k=v").unwrap(), "k=v");
        assert_eq!(read(&lenient, "a:1,b\tv").unwrap(), "null=v a:1 b:null");
    }

    #[test]
    fn headers_are_split_as_java_splits() {
        assert_eq!(read(&layout(), "a:1,,\tk=v").unwrap(), "k=v a:1");
        assert_eq!(read(&layout(), "\tk=v"), Err(LineError::NoHeaderKeySeparator(String::new())));
        let spaced = Layout { headers_separator: Regex::new("; *").unwrap(), ..layout() };
        assert_eq!(read(&spaced, "a:1;  b:2\tk=v").unwrap(), "k=v a:1 b:2");
    }

    #[test]
    fn only_headers_must_be_text() {
        let layout = layout();
        assert_eq!(layout.read(b"a:\xff\tk=v"), Err(LineError::NotText));
        assert_eq!(layout.read(b"a:1\t\xff=\xfe").unwrap().value.as_deref(), Some(&b"\xfe"[..]));
    }
}
