//! The media types, which say how keys and values are written in JSON.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use crate::error::{Code, Result};

/// The `F` of `application/vnd.kafka.F.v2+json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Any JSON, which is stored as its text.
    Json,
    /// A string of base64.
    Binary,
    /// A string, which is stored without quotes.
    Text,
    /// JSON that is encoded with a schema.
    Schema(milena_schema::Format),
}

impl Format {
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "json" => Self::Json,
            "binary" => Self::Binary,
            "text" => Self::Text,
            "avro" => Self::Schema(milena_schema::Format::Avro),
            "jsonschema" => Self::Schema(milena_schema::Format::Json),
            "protobuf" => Self::Schema(milena_schema::Format::Protobuf),
            _ => return None,
        })
    }

    /// Takes the types of v1 too, because some clients know no others.
    pub(crate) fn of(media_type: &str) -> Option<Self> {
        let essence = media_type.split(';').next()?.trim().to_ascii_lowercase();
        let rest = essence.strip_prefix("application/vnd.kafka")?.strip_suffix("+json")?;
        let rest = rest.strip_suffix(".v2").or(rest.strip_suffix(".v1")).unwrap_or(rest);
        if rest.is_empty() { Some(Self::Binary) } else { Self::named(rest.strip_prefix('.')?) }
    }
}

/// The text of a body. Some libraries declare Latin-1 whatever they send, so valid UTF-8 is taken as that.
pub(crate) fn text<'b>(body: &'b [u8], media_type: &str) -> Result<Cow<'b, str>> {
    let parameters = media_type.split(';').filter_map(|parameter| parameter.split_once('='));
    let mut charsets = parameters.filter(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    let declared =
        charsets.next().and_then(|(_, label)| Encoding::for_label(label.trim().trim_matches('"').as_bytes()));

    let decode =
        |encoding: &'static Encoding, bytes| encoding.decode_without_bom_handling_and_without_replacement(bytes);
    let decoded = match (Encoding::for_bom(body), declared) {
        (Some((encoding, length)), _) => decode(encoding, &body[length..]),
        (None, Some(encoding)) if [UTF_16LE, UTF_16BE].contains(&encoding) => decode(encoding, body),
        (None, _) => str::from_utf8(body).ok().map(Cow::from).or_else(|| decode(declared?, body)),
    };
    decoded.ok_or_else(|| Code::MALFORMED.because("The body is not UTF-8, or not in the charset of its Content-Type."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kafkas_media_types_have_a_format() {
        for (media_type, format) in [
            ("application/vnd.kafka.json.v2+json", Some(Format::Json)),
            ("Application/VND.kafka.text.v2+json ; charset=utf-8", Some(Format::Text)),
            ("application/vnd.kafka.binary.v1+json", Some(Format::Binary)),
            ("application/vnd.kafka.v2+json", Some(Format::Binary)),
            ("application/vnd.kafka+json", Some(Format::Binary)),
            ("application/vnd.kafka.json.v3+json", None),
            ("application/vnd.kafkajson.v2+json", None),
            ("application/json", None),
            ("", None),
        ] {
            assert_eq!(Format::of(media_type), format, "{media_type}");
        }
    }

    #[test]
    fn a_body_is_read_as_it_was_saved() {
        for (body, media_type, expected) in [
            (&b"\xef\xbb\xbf\xc3\xa9"[..], "", Some("é")),
            (b"\xff\xfe\xe9\0", "a; charset=utf-8", Some("é")),
            (b"a\0", "a; charset=UTF-16LE", Some("a")),
            (b"\xe9", "a;Charset=\"ISO-8859-1\"", Some("é")),
            (b"\xc3\xa9", "a; charset=ISO-8859-1", Some("é")),
            (b"a", "a; charset=unknown", Some("a")),
            (b"\xe9", "a; charset=utf-8", None),
            (b"\xe9", "", None),
        ] {
            assert_eq!(text(body, media_type).ok().as_deref(), expected, "{body:?} {media_type}");
        }
    }
}
