//! A message's module: its structs, their defaults, and the traits.

use crate::codegen::schema::{Field, Message, Struct, Type};
use crate::codegen::{decode, encode, names, owned, reuse, types};

/// The messages whose codecs are compiled in the crates that use them, which may be optimized for speed. An optimized build
/// compiles the others once, in this crate.
const FREQUENT: [&str; 17] = [
    "AddPartitionsToTxn",
    "ApiVersions",
    "ConsumerGroupHeartbeat",
    "EndTxn",
    "Fetch",
    "Heartbeat",
    "Metadata",
    "OffsetCommit",
    "OffsetCommitKey",
    "OffsetCommitValue",
    "Produce",
    "RequestHeader",
    "ResponseHeader",
    "ShareFetch",
    "ShareUpdateValue",
    "TransactionLogValue",
    "WriteTxnMarkers",
];

/// The module of one message.
pub(super) fn module(message: &Message) -> String {
    let mut out = format!(
        "/// Kafka's `{}`, versions {}-{}.\npub mod {} {{\nuse super::rt::*;\n",
        message.name,
        message.valid.lo,
        message.valid.hi,
        names::snake(&message.name)
    );
    for s in &message.structs {
        out += &definition(message, s);
        out += &default(s);
        out += &owned::function(message, s);
        out += &format!("impl<'a> Wire<'a> for {} {{\n", types::struct_name(s));
        out += &format!("const MIN_SIZE: usize = {};\n", types::min_size(message, s));
        out += &decode::function(message, s);
        out += &encode::function(message, s);
        if reuse::has_shelf(message, s) {
            out += "#[inline]\nfn array() -> Vec<Self> { Self::list() }\n}\n";
            out += &reuse::list(s);
        } else {
            out += "}\n";
        }
    }
    out + &message_impl(message) + &reuse::recycle(message) + "}\n"
}

/// Re-exports each message's root struct next to its module.
pub(super) fn reexports(messages: &[Message]) -> String {
    messages.iter().map(|m| format!("pub use {}::{};\n", names::snake(&m.name), m.name)).collect()
}

fn definition(message: &Message, s: &Struct) -> String {
    let derives = if s.fields.iter().any(types::needs_default) { "" } else { ", Default" };
    let mut out = format!("/// {}.\n", struct_doc(message, s));
    out += &format!("#[derive(Debug, Clone, PartialEq{derives})]\npub struct {} {{\n", types::struct_name(s));
    for field in &s.fields {
        let (name, kind) = (names::field(&field.name), types::rust(message, field));
        out += &format!("/// {}.\npub {name}: {kind},\n", field_doc(message, field));
    }
    out + "}\n"
}

fn struct_doc(message: &Message, s: &Struct) -> String {
    let versions = s.reach.text(message.valid.hi);
    if s.name != message.name {
        return format!("`{}` in {}, versions {versions}", s.name, message.name);
    }
    let flexible = message.flexible_from.map_or("never".to_owned(), |from| format!("from {from}"));
    format!("{}, versions {versions}, flexible {flexible}", message.name)
}

fn field_doc(message: &Message, field: &Field) -> String {
    let newest = message.valid.hi;
    let mut doc = format!("{}, versions {}", field.kind_text, field.versions.text(newest));
    let mut add = |text: String| doc = format!("{doc}, {text}");
    if let Some(tag) = field.tag {
        add(format!("tag {tag}"));
    }
    if let Some(nullable) = field.nullable {
        add(if nullable == field.versions { "nullable".into() } else { format!("nullable {}", nullable.text(newest)) });
    }
    if let Some(default) = &field.default {
        add(format!("default {default}"));
    }
    if field.ignorable {
        add("dropped where absent".into());
    }
    if let Some(about) = &field.about {
        doc = format!("{about}. {doc}");
    }
    doc.replace('[', "\\[")
}

fn default(s: &Struct) -> String {
    if !s.fields.iter().any(types::needs_default) {
        return String::new();
    }
    let lifetime = if s.borrows { "<'_>" } else { "" };
    let mut out = format!("impl Default for {}{lifetime} {{\n#[inline]\nfn default() -> Self {{\nSelf {{\n", s.name);
    for field in &s.fields {
        out += &format!("{}: {},\n", names::field(&field.name), types::default(field));
    }
    out + "}\n}\n}\n"
}

fn message_impl(message: &Message) -> String {
    let throttles = message.root().fields.iter().any(|field| field.name == "ThrottleTimeMs");
    let throttle =
        if throttles { "#[inline]\nfn throttle_time_ms(&self) -> i32 { self.throttle_time_ms }\n" } else { "" };
    let errors = match visit_errors(message, message.root(), "self") {
        visits if visits.is_empty() => visits,
        visits => format!("#[inline]\nfn for_each_error_code(&self, visit: &mut dyn FnMut(i16)) {{\n{visits}}}\n"),
    };
    let inline = if FREQUENT.contains(&message.name.trim_end_matches("Request").trim_end_matches("Response")) {
        "#[inline]"
    } else {
        "#[cfg_attr(debug_assertions, inline)]"
    };
    format!(
        "impl<'a> Message<'a> for {} {{
const NAME: &'static str = \"{}\";
const API_KEY: Option<i16> = {:?};
const MIN_VERSION: i16 = {};
const MAX_VERSION: i16 = {};
const FLEXIBLE_FROM: i16 = {};
{inline}
fn decode(r: &mut Reader<'a>, version: i16) -> Result<Self, DecodeError> {{ crate::message::decode(r, version) }}
{inline}
fn encode(&self, w: &mut Writer, version: i16) -> Result<(), EncodeError> {{ crate::message::encode(self, w, version) }}
{throttle}{errors}}}
",
        types::struct_name(message.root()),
        message.name,
        message.api_key,
        message.valid.lo,
        message.valid.hi,
        message.flexible_from.unwrap_or(i16::MAX),
    )
}

/// Statements that pass every error code in `value`, a struct of type `s`, to `visit`.
fn visit_errors(message: &Message, s: &Struct, value: &str) -> String {
    let nested = |name: &str, value: &str| {
        let s = message.structs.iter().find(|s| s.name == name).expect("a field's struct is part of its message");
        visit_errors(message, s, value)
    };
    let visit = |field: &Field| {
        let value = format!("{value}.{}", names::field(&field.name));
        let each = |name: &str, items: &str| match nested(name, "item") {
            visits if visits.is_empty() => visits,
            visits => format!("for item in {value}.{items} {{\n{visits}}}\n"),
        };
        match &field.kind {
            Type::Primitive(_) if ["ErrorCode", "PartitionErrorCode"].contains(&&*field.name) => {
                format!("visit({value});\n")
            }
            Type::Struct(name) if types::is_option(field) => each(name, "iter()"),
            Type::Struct(name) => nested(name, &value),
            Type::Array(element) => match &**element {
                Type::Struct(name) => each(name, if types::is_option(field) { "iter().flatten()" } else { "iter()" }),
                _ => String::new(),
            },
            _ => String::new(),
        }
    };
    s.fields.iter().map(visit).collect()
}
