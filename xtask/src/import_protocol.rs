//! `cargo xtask import-protocol`: takes the message definitions from the jars of the pinned Apache Kafka, and has its encoder
//! write the golden vectors of each message that is new or has changed.

#[path = "../../crates/protocol/codegen/definition.rs"]
mod definition;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Codec;
use milena_testkit::{cache, oracle, system};
use serde_json::Value;

/// Kafka generates a class with this ending beside that of each message.
const CONVERTER: &str = "JsonConverter.class";

/// One of Kafka's messages.
struct Message {
    /// In the normal form.
    definition: Value,
    class: String,
}

pub(crate) fn run() -> Result<()> {
    let protocol = cache::repository().join("crates/protocol");
    let changed = import(&protocol.join("schema"), &protocol.join("tests/data/vectors.jsonl.gz"))?;

    for name in &changed {
        println!("{name}");
    }
    println!("{} messages of Apache Kafka {} are new, changed or removed", changed.len(), oracle::VERSION);
    Ok(())
}

/// Returns the names of the messages that differed. The vectors of the others stay, so that their history stays readable.
fn import(schema_dir: &Path, vectors_file: &Path) -> Result<Vec<String>> {
    let libs = oracle::jars()?;
    let mut messages = read_messages(&libs)?;
    let file = |name: &str| schema_dir.join(format!("{name}.json"));

    let mut vectors = BTreeMap::new();
    if vectors_file.exists() {
        vectors = by_message(&String::from_utf8(Codec::Gzip.decompress(&fs::read(vectors_file)?)?)?)?;
    }
    let removed = Vec::from_iter(vectors.keys().filter(|name| !messages.contains_key(*name)).cloned());
    messages.retain(|name, message| {
        let stored = fs::read_to_string(file(name)).unwrap_or_default();
        stored != print(&message.definition) || !vectors.contains_key(name)
    });
    if messages.is_empty() && removed.is_empty() {
        return Ok(Vec::new());
    }

    // The encoder runs first, so that its failure leaves the definitions and their vectors as they were.
    vectors.append(&mut by_message(&encode_samples(&libs, &messages)?)?);
    for name in &removed {
        vectors.remove(name);
        fs::remove_file(file(name))?;
    }
    for (name, message) in &messages {
        fs::write(file(name), print(&message.definition))?;
    }
    fs::write(vectors_file, Codec::Gzip.compress(String::from_iter(vectors.into_values()).as_bytes())?)?;
    Ok(messages.into_keys().chain(removed).collect())
}

/// The messages that have a version, by name.
fn read_messages(libs: &Path) -> Result<BTreeMap<String, Message>> {
    let extracted = tempfile::tempdir()?;
    let mut messages = BTreeMap::new();
    for jar in kafka_jars(libs)? {
        let listing = system::output(Command::new("jar").arg("--list").arg("--file").arg(&jar))?;
        let files = Vec::from_iter(listing.lines().filter(|entry| entry.ends_with(".json")));
        if files.is_empty() {
            continue;
        }
        system::run(Command::new("jar").args(["--extract", "--file"]).arg(&jar).args(&files).current_dir(&extracted))?;

        for file in files {
            let text = fs::read_to_string(extracted.path().join(file))?;
            let Some(definition) = definition::parse(&text).with_context(|| file.to_owned())? else { continue };
            let name = definition::string(&definition, "name").to_owned();
            let class =
                class_of(&name, &listing).with_context(|| format!("{} has no class for {file}", jar.display()))?;
            let earlier = messages.insert(name.clone(), Message { definition, class });
            ensure!(earlier.is_none(), "two messages are named {name}");
        }
    }
    ensure!(!messages.is_empty(), "the jars in {} have no definitions", libs.display());
    Ok(messages)
}

fn kafka_jars(libs: &Path) -> Result<Vec<PathBuf>> {
    let mut jars = Vec::new();
    for entry in fs::read_dir(libs)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("kafka") {
            jars.push(entry.path());
        }
    }
    Ok(jars)
}

/// The classes of requests, responses and headers end in `Data`.
fn class_of(name: &str, listing: &str) -> Option<String> {
    let mut classes = listing.lines().filter_map(|entry| entry.strip_suffix(CONVERTER));
    let class = classes.find(|path| path.ends_with(&format!("/{name}")) || path.ends_with(&format!("/{name}Data")))?;
    Some(class.replace('/', "."))
}

/// The lines of `compat/protocol/Vectors.java` for these messages.
fn encode_samples(libs: &Path, messages: &BTreeMap<String, Message>) -> Result<String> {
    let dir = tempfile::tempdir()?;
    let mut java = oracle::java(libs, 512);
    java.arg(cache::repository().join("compat/protocol/Vectors.java"));
    for (name, message) in messages {
        let file = dir.path().join(name);
        fs::write(&file, message.definition.to_string())?;
        java.arg(file).arg(&message.class);
    }
    system::output(&mut java)
}

/// Groups the lines of vectors by the name of their message.
fn by_message(lines: &str) -> Result<BTreeMap<String, String>> {
    let mut messages = BTreeMap::<_, String>::new();
    for line in lines.lines() {
        let name = definition::string(&serde_json::from_str(line)?, "name").to_owned();
        messages.entry(name).or_default().extend([line, "\n"]);
    }
    Ok(messages)
}

/// A definition as JSON with one line for each field.
fn print(definition: &Value) -> String {
    format!("{{\n  {}\n}}\n", print_keys(definition, 1).join(",\n  "))
}

fn print_keys(object: &Value, level: usize) -> Vec<String> {
    let print_key = |(key, value): (&String, &Value)| match value {
        Value::Array(fields) if key == "fields" && !fields.is_empty() => {
            let indent = "  ".repeat(level);
            let lines =
                Vec::from_iter(fields.iter().map(|field| format!("{indent}  {}", print_field(field, level + 1))));
            format!("\"{key}\": [\n{}\n{indent}]", lines.join(",\n"))
        }
        Value::Array(items) => {
            format!("\"{key}\": [{}]", Vec::from_iter(items.iter().map(Value::to_string)).join(", "))
        }
        _ => format!("\"{key}\": {value}"),
    };
    object.as_object().into_iter().flatten().map(print_key).collect()
}

fn print_field(field: &Value, level: usize) -> String {
    let space = if field.get("fields").is_some() { "" } else { " " };
    format!("{{ {}{space}}}", print_keys(field, level).join(", "))
}

#[cfg(test)]
mod tests {
    use milena_testkit::wire;

    use super::*;

    fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| PathBuf::from(entry.unwrap().file_name()));
        names.map(|name| (name.clone(), fs::read_to_string(dir.join(name)).unwrap())).collect()
    }

    #[test]
    #[ignore = "needs Apache Kafka"]
    fn an_import_from_nothing_gives_the_stored_definitions_and_vectors_that_fit_them() {
        let dir = tempfile::tempdir().unwrap();
        let schema_dir = dir.path().join("schema");
        let vectors_file = dir.path().join("vectors");
        fs::create_dir(&schema_dir).unwrap();

        import(&schema_dir, &vectors_file).unwrap();

        let imported = files(&schema_dir);
        let stored = files(&cache::repository().join("crates/protocol/schema"));
        assert!(imported.keys().eq(stored.keys()));
        for (name, text) in &imported {
            assert_eq!(*text, stored[name]);
        }

        let vectors = Codec::Gzip.decompress(&fs::read(&vectors_file).unwrap()).unwrap();
        let vectors = String::from_utf8(vectors).unwrap();
        assert_eq!(by_message(&vectors).unwrap().len(), stored.len());
        for line in vectors.lines() {
            let vector: Value = serde_json::from_str(line).unwrap();
            let version = vector["version"].as_i64().unwrap().try_into().unwrap();
            let bytes = wire::encode_body(vector["name"].as_str().unwrap(), version, &vector["json"]).unwrap();
            assert_eq!(String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))), vector["hex"], "{line}");
        }

        // Only a message that differs is written again.
        fs::write(schema_dir.join("FetchRequest.json"), "{}").unwrap();
        assert_eq!(import(&schema_dir, &vectors_file).unwrap(), ["FetchRequest"]);
        assert_eq!(files(&schema_dir), stored);
    }
}
