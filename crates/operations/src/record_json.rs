//! A record as JSON, in `milena consume -J` and in the console's export.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_client::Headers;
use serde_json::{Value, json};

/// The fields of a record's JSON object.
#[allow(missing_docs)] // As in `ConsumerRecord`.
pub struct JsonRecord<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub headers: Headers<'a>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

impl JsonRecord<'_> {
    /// The object. `decoded` has the key and the value where a schema applies.
    pub fn to_json(&self, decoded: [Option<Value>; 2]) -> Value {
        let mut object = json!({
            "topic": self.topic,
            "partition": self.partition,
            "offset": self.offset,
            "timestamp": self.timestamp,
        });
        let headers = self.headers.iter().map(|header| {
            let mut object = json!({ "key": String::from_utf8_lossy(header.key) });
            put(&mut object, "value", header.value);
            object
        });
        object["headers"] = headers.collect();
        for ((name, bytes), decoded) in [("key", self.key), ("value", self.value)].into_iter().zip(decoded) {
            match decoded {
                Some(json) => object[name] = json,
                None => put(&mut object, name, bytes),
            }
        }
        object
    }
}

/// Stores valid UTF-8 as a string under `name`, and other bytes as base64 under `{name}_base64`.
fn put(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(std::str::from_utf8) {
        None => object[name] = Value::Null,
        Some(Ok(text)) => object[name] = text.into(),
        Some(Err(_)) => object[format!("{name}_base64")] = STANDARD.encode(bytes.unwrap_or_default()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_use_base64() {
        let mut object = json!({});
        put(&mut object, "key", None);
        put(&mut object, "value", Some(b"\xff"));
        assert_eq!(object, json!({ "key": null, "value_base64": "/w==" }));
    }
}
