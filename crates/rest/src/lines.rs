//! Splits a body into records: its lines, or the items of a JSON array. A shipper drops or repeats a batch that is refused,
//! so no content is an error here.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::{Code, Result};
use crate::format;
use crate::json::{compact, compact_key, unquote};
use crate::records::{Entry, Field, MAX_RECORDS, Records, Reserve};

/// Each level of a key's path reads its object again.
pub(crate) const MAX_KEY_LEVELS: usize = 8;

/// `key_field` is the name of a field, or a path with dots.
pub(crate) fn parse(body: &[u8], media_type: &str, key_field: Option<&str>, reserve: Reserve<'_>) -> Result<Records> {
    // The records' bytes, and their copy in the producer. Until then, a text in another charset takes the copy's place.
    reserve(2 * body.len())?;
    let text = format::text(body, media_type);
    let body = text.as_ref().map_or(body, |text| text.as_bytes());
    reserve(2 * body.len())?;

    let mut records = Records { bytes: Vec::with_capacity(body.len()), entries: Vec::new() };
    let mut entry_bytes = 0;
    let mut add = |value: &[u8], append: fn(&[u8], &mut Vec<u8>)| {
        if records.entries.len() == MAX_RECORDS {
            return Err(Code::TOO_LARGE.because(format!("The body has more than {MAX_RECORDS} records.")));
        }
        let key = key_field.and_then(|path| find(value, path));

        // Keys take more than the body, and a buffer that doubled would be mostly unused.
        let needed = value.len() + key.map_or(0, str::len);
        if records.bytes.spare_capacity_mut().len() < needed {
            records.bytes.reserve_exact(needed + body.len() / 8);
        }
        let key = key.and_then(|json| add_key(json, &mut records));
        let entry = Entry { key, value: Some(records.add_with(|out| append(value, out))), ..Entry::default() };

        entry_bytes += entry.size();
        records.entries.push(entry);
        reserve(records.bytes.capacity() + records.bytes.len().max(body.len()) + entry_bytes)
    };

    match Some(body.trim_ascii()).filter(|json| !declares_lines(media_type) && is_array_or_object(json)) {
        Some(array @ [b'[', ..]) => items(array).try_for_each(|item| add(item, compact))?,
        Some(object) if object.contains(&b'\n') => add(object, compact)?,
        _ => lines(body).try_for_each(|line| add(line, |line, out| out.extend_from_slice(line)))?,
    }
    Ok(records)
}

/// In these, a single line such as `[1]` is a line too.
fn declares_lines(media_type: &str) -> bool {
    let media_type = media_type.to_ascii_lowercase();
    ["text/plain", "ndjson", "jsonl", "json-lines"].iter().any(|name| media_type.contains(name))
}

fn is_array_or_object(json: &[u8]) -> bool {
    matches!(json, [b'[' | b'{', ..]) && serde_json::from_slice::<IgnoredAny>(json).is_ok()
}

fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let lines = memchr::memchr_iter(b'\n', body)
        .chain([body.len()])
        .map(move |end| &body[std::mem::replace(&mut start, end + 1)..end]);
    lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty())
}

/// The items of a valid array. As a `RawValue`, one string that is not UTF-8 would fail them all.
fn items(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        // After the bracket or the comma.
        let item = rest.trim_ascii_start()[1..].trim_ascii_start();
        let mut values = serde_json::Deserializer::from_slice(item).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        rest = &item[values.byte_offset()..];
        Some(&item[..values.byte_offset()])
    })
}

fn add_key(json: &str, records: &mut Records) -> Field {
    match unquote(json) {
        Some(text) => Some(records.add(text.ok()?.as_bytes())),
        None => (json != "null").then(|| records.add_with(|out| compact_key(json, out))),
    }
}

/// The JSON at a path, if the line is an object and has it. A name can have dots too.
fn find<'j>(line: &'j [u8], path: &str) -> Option<&'j str> {
    // An error is slow to make, and most lines that are not JSON show it at once.
    if !line.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let mut json = serde_json::Deserializer::from_slice(line);
    let found = json.deserialize_map(Finder(path)).ok()?;
    json.end().ok().and(found)
}

struct Finder<'p>(&'p str);

/// Unlike a `Cow` alone, it borrows where it can.
#[derive(Deserialize)]
struct Name<'j>(#[serde(borrow)] Cow<'j, str>);

impl<'j> Visitor<'j> for Finder<'_> {
    type Value = Option<&'j str>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(Name(name)) = map.next_key()? {
            let rest = self.0.strip_prefix(&*name);
            if rest == Some("") {
                found = Some(map.next_value::<&RawValue>()?.get());
            } else if let Some(path) = rest.and_then(|rest| rest.strip_prefix('.')) {
                found = find(map.next_value::<&RawValue>()?.get().as_bytes(), path).or(found);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Each record as `KEY=VALUE`, or as its value alone.
    fn split(body: &[u8], media_type: &str, key_field: &str) -> Vec<String> {
        let records = parse(body, media_type, Some(key_field), &mut |_| Ok(())).unwrap();
        let show = |entry: &Entry| {
            let parts = [&entry.key, &entry.value].into_iter().filter_map(|field| records.get(field));
            Vec::from_iter(parts).join(&b'=').escape_ascii().to_string().replace("\\\"", "'")
        };
        records.entries.iter().map(show).collect()
    }

    #[test]
    fn each_line_or_item_is_one_record() {
        for (body, media_type, expected) in [
            (&b""[..], "", &[][..]),
            (b" [ ]\n", "", &[]),
            (b"\xef\xbb\xbfa\r\n\r\n b \n\nc", "", &["a", " b ", "c"]),
            (b"\xff\xfea\0\n\0b\0", "", &["a", "b"]),
            (b"M\xfcller\n{ \"a\": 1 }\n", "", &["M\\xfcller", "{ 'a': 1 }"]),
            (b"{ \"a\": 1 }\n", "", &["{ 'a': 1 }"]),
            (b"{\n \"a\": 1\n}\n", "application/json", &["{'a':1}"]),
            (b"[1.50 ,\n{ \"a\": \"\xfc ]\" },\"b\",null,[]]", "", &["1.50", "{'a':'\\xfc ]'}", "'b'", "null", "[]"]),
            (b"[1]\n[2]\n", "", &["[1]", "[2]"]),
            (b"[INFO] a", "", &["[INFO] a"]),
            (b"[1,2]\n", "application/x-ndjson", &["[1,2]"]),
            (b"[]", "text/plain; charset=utf-8", &["[]"]),
        ] {
            assert_eq!(split(body, media_type, "k"), expected, "{}", body.escape_ascii());
        }
    }

    #[test]
    fn a_line_without_the_field_has_no_key() {
        for (line, path, key) in [
            (r#"{"x":{"k":1},"\u006b":"a\/b"}"#, "k", Some("a/b")),
            (r#"{"k":12345678901234567890.10}"#, "k", Some("12345678901234567890.10")),
            (r#"{"k":{"a": 1}}"#, "k", Some("{'a':1}")),
            (r#"{"k":""}"#, "k", Some("")),
            (r#"{"a":{"b.c":"x"},"a.b":1}"#, "a.b.c", Some("x")),
            (r#"{"a":"x","a.b":"y"}"#, "a.b", Some("y")),
            (r#"{"k":null}"#, "k", None),
            (r#"{"kk":1}"#, "k", None),
            (r#"{"k":1} x"#, "k", None),
            (r#"{"k":1,"cut"#, "k", None),
            ("k", "k", None),
        ] {
            let [record] = split(line.as_bytes(), "", path).try_into().unwrap();
            assert_eq!(record.split_once('=').map(|(key, _)| key), key, "{line}");
            assert!(record.ends_with(&split(line.as_bytes(), "", "none")[0]));
        }
    }

    #[test]
    fn an_edited_array_keeps_its_items_or_its_lines() {
        let original = br#"[{"k":{"a \" \\":"\u00fc"}}, 1.5, "b c",[null]]"#;
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut body = original.to_vec();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..body.len());
                body.splice(at..at + rng.usize(..2), rng.bool().then_some(*rng.choice(b" \n\"\\{}[],:0a").unwrap()));
            }

            let records = parse(&body, "", Some("k"), &mut |_| Ok(())).unwrap();
            let values = records.entries.iter().map(|entry| records.get(&entry.value).unwrap());
            let is_kept = match serde_json::from_slice::<Vec<Value>>(&body) {
                Ok(items) => values.map(|value| serde_json::from_slice::<Value>(value).unwrap()).eq(items),
                Err(_) => values.eq(body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())),
            };
            assert!(is_kept, "{}", body.escape_ascii());
        }
    }

    #[test]
    fn short_lines_count_with_their_overhead() {
        let mut most = 0;
        let mut reserve = |bytes| {
            most = bytes;
            Ok(())
        };
        let records = parse(&b"a\n".repeat(MAX_RECORDS), "", None, &mut reserve).unwrap();
        assert!(most >= records.size());

        let keyed = format!("{{\"k\":\"host\",\"v\":\"{:180}\"}}\n", "").repeat(1000);
        assert!(
            parse(keyed.as_bytes(), "", Some("k"), &mut |_| Ok(())).unwrap().bytes.capacity() < keyed.len() * 5 / 4
        );

        let refused = parse(&b"a\n".repeat(MAX_RECORDS + 1), "", None, &mut |_| Ok(()));
        assert_eq!(refused.unwrap_err().code, Code::TOO_LARGE);
    }
}
