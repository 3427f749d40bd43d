//! The code generator: turns Kafka's message definitions into Rust types with encoders and decoders.
//!
//! Shared logic lives in the crate's runtime functions, so that the generated code stays small. Generated functions are
//! generic or `#[inline]`, so that a debug build compiles only those of the messages that it uses.

mod decode;
mod definition;
mod encode;
mod json;
mod names;
mod owned;
mod reuse;
mod schema;
mod structs;
mod tables;
mod types;

use std::path::{Path, PathBuf};
use std::{env, fs};

use schema::Message;
use serde_json::Value;

/// Reads the definitions and writes the generated files into `OUT_DIR`.
///
/// An invalid definition fails the build, since the definitions are part of the crate.
pub(super) fn run() {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    for dir in ["schema", "extensions", "data", "codegen"] {
        println!("cargo::rerun-if-changed={dir}");
    }
    for extension in list(&root.join("extensions")) {
        let schema = root.join("schema").join(extension.file_name().expect("it was listed"));
        assert!(schema.exists(), "{} extends no message", extension.display());
    }
    let messages: Vec<_> = list(&root.join("schema")).filter_map(|path| read_message(&root, &path)).collect();

    let write = |name: &str, text: String| fs::write(out.join(name), text).expect("OUT_DIR is writable");
    write("messages.rs", messages.iter().map(structs::module).collect::<String>() + &structs::reexports(&messages));
    write("json.rs", messages.iter().map(json::message).collect());
    write("api.rs", tables::apis(&messages, &read(&root.join("data/apis.tsv"))));
    write("error_code.rs", tables::error_codes(&read(&root.join("data/errors.tsv"))));
    write("request.rs", tables::requests(&messages));
    write("metadata_record.rs", tables::metadata_records(&messages));
    write("catalog.rs", tables::catalog(&messages));
    write("coordinator_record.rs", tables::coordinator_records(&messages));
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read(path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Kafka's definition at `path`, with the fields of the extension that has the same name. `None` for a message without versions.
fn read_message(root: &Path, path: &Path) -> Option<Message> {
    let mut json = definition::parse(&read(path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()))?;

    let extension = root.join("extensions").join(path.file_name().expect("it was listed"));
    if extension.exists() {
        for mut field in read_json(&extension).as_array_mut().expect("an extension is a list of fields").drain(..) {
            // `in` names the fields that enclose it.
            let enclosing = field.as_object_mut().expect("a field is an object").remove("in").unwrap_or_default();
            let mut fields = json["fields"].as_array_mut().expect("a message has fields");
            for name in enclosing.as_array().into_iter().flatten() {
                let parent = fields.iter_mut().find(|it| it["name"] == *name).expect("the enclosing field exists");
                fields = parent["fields"].as_array_mut().expect("the enclosing field is a struct");
            }
            fields.push(field);
        }
    }
    Some(Message::parse(json))
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).expect("the schemas are part of the crate");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    paths.into_iter()
}
