//! Parses Java's properties format, used by `server.properties`: `#` and `!` comments, `=`, `:` or whitespace as the
//! separator, continuation lines, and escapes. Every entry records its starting line.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{UTF_16BE, UTF_16LE};
use thiserror::Error;

/// Maximum file size.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// One `name = value` of a properties text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Property {
    /// Line the entry starts on, from 1.
    pub line: usize,
    /// Name with escapes resolved.
    pub name: String,
    /// Value with escapes resolved. Trailing whitespace is kept, as in Java.
    pub value: String,
    /// Whether `=` or `:` follows the name.
    pub has_separator: bool,
}

/// A `\u` escape without four hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: malformed \\uXXXX escape")]
pub struct MalformedEscape {
    /// Line of the entry, from 1.
    pub line: usize,
}

/// Reads a properties file in any encoding that [`decode`] accepts.
///
/// # Errors
/// The file cannot be read, or its content is invalid ([`io::ErrorKind::InvalidData`]). The error does not name the file.
pub fn read(path: &Path) -> io::Result<Vec<Property>> {
    parse(&read_text(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The text of a file in any encoding that [`decode`] accepts.
///
/// # Errors
/// As for [`read`].
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("larger than {MAX_FILE_BYTES} bytes")));
    }
    decode(&bytes)
}

/// Decodes a properties file. Java reads ISO 8859-1; here a line that is valid UTF-8 is UTF-8, and any other line is ISO 8859-1.
/// UTF-16 is recognised by its byte order mark or by a zero byte in its first character. Byte order marks are dropped.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] for malformed UTF-16.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, bytes) = match bytes {
        [0xff, 0xfe, rest @ ..] => (UTF_16LE, rest),
        [0xfe, 0xff, rest @ ..] => (UTF_16BE, rest),
        [1..=0xff, 0, ..] => (UTF_16LE, bytes),
        [0, 1..=0xff, ..] => (UTF_16BE, bytes),
        _ => {
            // Concatenated files have a byte order mark at the start of a later line.
            let line =
                |line: &[u8]| utf8_or_latin1(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)).into_owned();
            return Ok(bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')).map(line).collect());
        }
    };
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes).filter(|text| !text.contains('\0'));
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "not valid UTF-16; save the file as UTF-8");
    text.map(Cow::into_owned).ok_or_else(malformed)
}

/// `bytes` as UTF-8 if they are valid UTF-8, otherwise as ISO 8859-1.
pub fn utf8_or_latin1(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| encoding_rs::mem::decode_latin1(bytes), Cow::Borrowed)
}

/// Parses properties text. Entries are returned in order, including duplicates.
///
/// # Errors
/// [`MalformedEscape`] for a `\u` that is not followed by four hexadecimal digits.
pub fn parse(text: &str) -> Result<Vec<Property>, MalformedEscape> {
    logical_lines(text).into_iter().map(|(line, content)| parse_entry(line, &content)).collect()
}

/// Joins lines that end in an odd number of backslashes, and drops comments and blank lines.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    let mut open: Option<(usize, String)> = None;
    let text = text.replace("\r\n", "\n");
    for (i, natural) in text.split(['\n', '\r']).enumerate() {
        let content = natural.trim_start_matches(is_blank);
        let (start, mut joined) = match open.take() {
            Some(entry) if !entry.1.is_empty() => entry,
            _ if content.is_empty() || content.starts_with(['#', '!']) => continue,
            _ => (i + 1, String::new()),
        };
        let backslashes = content.bytes().rev().take_while(|b| *b == b'\\').count();
        if backslashes % 2 == 1 {
            joined.push_str(&content[..content.len() - 1]);
            open = Some((start, joined));
        } else {
            joined.push_str(content);
            lines.push((start, joined));
        }
    }
    // A backslash as the very last character of the text still ends an entry, even an empty one.
    lines.extend(open);
    lines
}

fn parse_entry(line: usize, content: &str) -> Result<Property, MalformedEscape> {
    let mut escaped = false;
    let end = content.find(|c: char| {
        let separates = !escaped && (is_blank(c) || c == '=' || c == ':');
        escaped = !escaped && c == '\\';
        separates
    });
    let (name, rest) = content.split_at(end.unwrap_or(content.len()));
    let rest = rest.trim_start_matches(is_blank);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(is_blank);
    Ok(Property {
        line,
        name: unescape(line, name)?,
        value: unescape(line, value)?,
        has_separator: rest.starts_with(['=', ':']),
    })
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

fn unescape(line: usize, text: &str) -> Result<String, MalformedEscape> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    // Collect UTF-16 units, because two \u escapes may form a surrogate pair.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut buffer = [0; 2];
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let resolved = match (c, c == '\\') {
            (c, false) => c,
            (_, true) => match chars.next() {
                Some('u') => {
                    let digits: String = chars.by_ref().take(4).collect();
                    let valid = digits.len() == 4 && digits.bytes().all(|b| b.is_ascii_hexdigit());
                    let unit = u16::from_str_radix(&digits, 16).ok().filter(|_| valid);
                    units.push(unit.ok_or(MalformedEscape { line })?);
                    continue;
                }
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some(other) => other,
                None => continue,
            },
        };
        units.extend_from_slice(resolved.encode_utf16(&mut buffer));
    }
    Ok(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(usize, String, String)> {
        parse(text).unwrap().into_iter().map(|p| (p.line, p.name, p.value)).collect()
    }

    fn one(text: &str) -> (String, String) {
        let mut all = pairs(text);
        assert_eq!(all.len(), 1, "{all:?}");
        let (_, name, value) = all.remove(0);
        (name, value)
    }

    #[test]
    fn every_separator_works() {
        for text in ["a=b", "a:b", "a b", "a = b", "a\t:\tb", "  a   =b", "a =b"] {
            assert_eq!(one(text), ("a".to_owned(), "b".to_owned()), "{text:?}");
        }
        assert_eq!(one("a==b"), ("a".to_owned(), "=b".to_owned()));
        assert_eq!(one("a"), ("a".to_owned(), String::new()));
        assert_eq!(one("a=b "), ("a".to_owned(), "b ".to_owned()));
    }

    #[test]
    fn comments_and_blank_lines_are_skipped_and_lines_counted() {
        let text = "# one\n\n! two\na=1\r\n  # three\nb=2\n";
        assert_eq!(pairs(text), [(4, "a".into(), "1".into()), (6, "b".into(), "2".into())]);
    }

    #[test]
    fn continuation_lines_lose_their_leading_blanks() {
        assert_eq!(pairs("a=1,\\\n   2,\\\n   3\nb=x"), [(1, "a".into(), "1,2,3".into()), (4, "b".into(), "x".into())]);
        assert_eq!(one("a=b\\\\"), ("a".to_owned(), "b\\".to_owned()));
        assert_eq!(one("a=b\\"), ("a".to_owned(), "b".to_owned()));
        assert!(pairs("\\\n# a comment").is_empty());
        assert_eq!(one("a=b\\\n# not a comment"), ("a".to_owned(), "b# not a comment".to_owned()));
    }

    #[test]
    fn escapes_resolve() {
        assert_eq!(one("a\\=b\\:c\\ d=e"), ("a=b:c d".to_owned(), "e".to_owned()));
        assert_eq!(one(r"a=\t\n\q\u00e9\ud83d\ude00"), ("a".to_owned(), "\t\nqé😀".to_owned()));
        assert_eq!(one(r"a=C:\\data"), ("a".to_owned(), r"C:\data".to_owned()));
        assert_eq!(parse("x=1\na=\\u12"), Err(MalformedEscape { line: 2 }));
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "rack=zürich\r\n";
        let utf16 = |mark: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("{mark}{text}").encode_utf16().flat_map(unit).collect()
        };
        let files = [
            text.as_bytes().to_vec(),
            b"rack=z\xfcrich\r\n".to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16("\u{feff}", u16::to_le_bytes),
            utf16("\u{feff}", u16::to_be_bytes),
            utf16("", u16::to_le_bytes),
            utf16("", u16::to_be_bytes),
        ];
        for bytes in files {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn a_latin1_comment_does_not_change_a_utf8_value() {
        assert_eq!(decode(b"# caf\xe9\nrack=z\xc3\xbcrich").unwrap(), "# café\nrack=zürich");
    }

    #[test]
    fn truncated_utf16_utf32_and_endless_files_are_errors() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\0a\0\0\0"] {
            assert_eq!(decode(bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        assert_eq!(read(Path::new("/dev/zero")).unwrap_err().to_string(), "larger than 16777216 bytes");
    }
}
