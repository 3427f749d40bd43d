//! A registry with the schemas in `tests/data`, and records that use them. The tests of the commands include this file too.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

pub(crate) const USER_INFO: &str = "alice:s3/cret";

pub(crate) fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../schema/tests/data").join(name)
}

/// Each `record` is the base64 of what the AvroSerializer, ProtobufSerializer or JSONSerializer of confluent-kafka 2.16.2
/// for Python wrote for `value`.
pub(crate) fn samples() -> Vec<Value> {
    include_str!("../data/records.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Serves until the process ends. `accept` can wrap each connection in TLS.
pub(crate) fn start<S: Read + Write>(accept: impl Fn(TcpStream) -> S + Send + 'static) -> SocketAddr {
    start_with(accept, |target| schema(target.split('?').next().unwrap()).ok_or(404))
}

/// `respond` maps a path with its query to a body, or to the status of an error.
pub(crate) fn start_with<S: Read + Write>(
    accept: impl Fn(TcpStream) -> S + Send + 'static,
    mut respond: impl FnMut(&str) -> Result<Value, u16> + Send + 'static,
) -> SocketAddr {
    milena_testkit::wait::arm_watchdog();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(serve(accept(stream), &mut respond)))
    });
    address
}

fn serve(mut stream: impl Read + Write, respond: &mut dyn FnMut(&str) -> Result<Value, u16>) -> io::Result<()> {
    let head: Vec<_> =
        BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
    let is_authorized =
        head.iter().any(|line| line.ends_with(": Basic YWxpY2U6czMvY3JldA==") || line.ends_with(": Bearer t0ken"));
    let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)).ok_or(400).and_then(respond) {
        _ if !is_authorized => (401, json!({ "message": "Unauthorized" })),
        Ok(schema) => (200, schema),
        Err(status) => (status, json!({ "error_code": 40403, "message": "Schema not found" })),
    };
    let response = format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len());
    stream.write_all(response.as_bytes())
}

fn schema(path: &str) -> Option<Value> {
    let text = |name: &str| std::fs::read_to_string(data(name)).unwrap();
    let refer =
        |name: &str, version: u32| json!([{ "name": name, "subject": format!("shop/{name}"), "version": version }]);
    let order = |id: u32, kind: Option<&str>, extension: &str| {
        let (schema, references) = (text(&format!("order.{extension}")), refer(&format!("customer.{extension}"), 1));
        json!({ "id": id, "schemaType": kind, "schema": schema, "references": references })
    };
    Some(match path {
        "/schemas/ids/1" | "/subjects/avro-value/versions/latest" | "/subjects/avro-value/versions/1" => {
            order(1, None, "avsc")
        }
        "/schemas/ids/2" | "/subjects/proto-value/versions/latest" => order(2, Some("PROTOBUF"), "proto"),
        "/schemas/ids/3" | "/subjects/json-value/versions/latest" => order(3, Some("JSON"), "json"),
        "/schemas/ids/4" | "/subjects/avro-key/versions/latest" => json!({ "id": 4, "schema": "\"string\"" }),
        "/schemas/ids/5" => {
            let schema = json!({ "$ref": format!("file://{}", data("customer.json").display()) });
            json!({ "schemaType": "JSON", "schema": schema.to_string() })
        }
        _ => match path.strip_prefix("/subjects/shop%2F")?.split_once("/versions/")? {
            (name, "1") => json!({ "schema": text(name) }),
            // An endless chain of references.
            (name, _) => json!({ "id": 6, "schema": "\"int\"", "references": refer(&format!("{name}x"), 2) }),
        },
    })
}
