//! Headers as the lines of a text area. A line is `name=value`, or for any other name and value `"name"="JSON string"`,
//! `"name"=0x00ff` or `"name"=null`.

use milena_operations::dead_letters::OwnedHeader;
use milena_operations::json_text::Tokens;
use serde_json::Value;

use super::payload::{hex, is_printable, parse_hex};
use crate::direction;
use crate::error::{PageError, Result};
use crate::params::trim;

pub(super) fn format(headers: &[OwnedHeader]) -> String {
    let is_control = |c: char| c.is_control() || direction::is_control(c);
    let line = |(name, value): &OwnedHeader| {
        let is_plain_name = trim(name) == name && !name.contains(|c: char| is_control(c) || matches!(c, '=' | '"'));
        let value = match value.as_deref().map(|bytes| (bytes, str::from_utf8(bytes))) {
            None => "null".to_owned(),
            Some((_, Ok(text))) if is_plain_name && !text.contains(is_control) => {
                return format!("{name}={text}");
            }
            Some((_, Ok(text))) if is_printable(text) => Value::from(text).to_string(),
            Some((bytes, _)) => format!("0x{}", hex(bytes).replace(' ', "")),
        };
        direction::escape(&format!("{}={value}", Value::from(name.as_str())))
    };
    headers.iter().map(line).collect::<Vec<_>>().join("\n")
}

pub(super) fn parse(text: &str) -> Result<Vec<OwnedHeader>> {
    const FORMS: &str = r#"name=value, "name"="JSON string", "name"=0x00ff or "name"=null"#;
    let invalid = |line| PageError::invalid(format!("`{line}` in the field `headers` is not {FORMS}."));
    text.lines()
        .filter(|line| !trim(line).is_empty())
        .map(|line| parse_line(line).ok_or_else(|| invalid(line)))
        .collect()
}

fn parse_line(line: &str) -> Option<OwnedHeader> {
    if !trim(line).starts_with('"') {
        return line.split_once('=').map(|(name, value)| (trim(name).to_owned(), Some(value.into())));
    }
    let mut tokens = Tokens(trim(line));
    let name = serde_json::from_str(tokens.next()?).ok()?;
    let value = tokens.0.trim().strip_prefix('=')?.trim();
    Some(match value.strip_prefix("0x") {
        Some(digits) => (name, Some(parse_hex(digits)?)),
        None => (name, serde_json::from_str::<Option<String>>(value).ok()?.map(String::into_bytes)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_header_survives_a_text_area() {
        let values: [&[u8]; 8] = [b"", b" a ", b"null", b"0x00", b"\"a\"", b"a\r\n\r", b"\0", b"\xff"];
        for name in ["a", "", " a", "a=b", "\"a\"", "a\r\n\0", "\u{feff}é"] {
            let values = values.iter().map(|value| Some(value.to_vec())).chain([None]);
            let headers: Vec<OwnedHeader> = values.map(|value| (name.to_owned(), value)).collect();
            let text = format(&headers);
            assert!(!text.contains(['\r', '\0']), "{text:?}");
            assert_eq!(parse(&text.replace('\n', "\r\n")).unwrap(), headers);
        }
        assert!(["a", "\"a\"=b", "\"a\"=0x0", "\"a=null"].iter().all(|line| parse(line).is_err()));
    }
}
