use std::convert::identity;
use std::io::Cursor;
use std::sync::{Arc, mpsc};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_schema::{LogicalTypes, RegistryClient, SchemaError, Selector};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::mock::{USER_INFO, samples, start, start_with};

const LOGIN: (&str, &str) = ("basic.auth.user.info", USER_INFO);
/// The Avro string "a".
const RECORD: &[u8] = b"\0\0\0\0\x04\x02a";

fn connect(url: &str, settings: &[(&str, &str)]) -> RegistryClient {
    RegistryClient::from_properties([&[("schema.registry.url", url)], settings].concat()).unwrap().unwrap()
}

fn registry() -> RegistryClient {
    connect(&format!("http://{}/", start(identity)), &[LOGIN])
}

fn decode(registry: &RegistryClient, record: &[u8]) -> Result<Option<Value>, SchemaError> {
    let decoded = registry.decode(record, None, "t-value", LogicalTypes::Underlying)?;
    Ok(decoded.map(|decoded| decoded.json.parse().unwrap()))
}

fn scripted(respond: impl FnMut(&str) -> Result<Value, u16> + Send + 'static) -> RegistryClient {
    connect(&format!("http://{}", start_with(identity, respond)), &[LOGIN])
}

pub(crate) fn record(sample: &Value) -> Vec<u8> {
    STANDARD.decode(sample["record"].as_str().unwrap()).unwrap()
}

#[test]
fn records_match_those_of_confluents_serializers_in_both_directions() {
    let registry = registry();
    assert_eq!(samples().len(), 6);
    for sample in samples() {
        let record = record(&sample);
        assert_eq!(decode(&registry, &record).unwrap().unwrap(), sample["value"]);
        let subject = format!("{}-value", sample["topic"].as_str().unwrap());
        let codec = registry.codec(Selector::Subject(&subject, None), sample["message"].as_str()).unwrap();
        assert_eq!(codec.encode(&sample["value"]).unwrap(), record, "{sample}");
    }
}

#[test]
fn a_value_that_does_not_match_its_schema_is_rejected_with_the_cause() {
    let (registry, samples) = (registry(), samples());
    for (sample, id, field, value, cause) in [
        (0, 1, "customer", json!({}), "at '/customer': the field name is missing"),
        (0, 1, "notes", json!("a"), "Order has no field notes"),
        (0, 1, "stock", json!({ "a": 1u64 << 31 }), "at '/stock/a': expected int"),
        (0, 1, "state", json!("LOST"), "one of NEW, PAID"),
        (0, 1, "payer", json!(true), "expected long or shop.Customer"),
        (0, 1, "total", json!("1.234"), "precision 6 and scale 2"),
        (0, 1, "total", json!(10_000), "precision 6 and scale 2"),
        (0, 1, "total", json!("1e999999999999"), "precision 6 and scale 2"),
        (2, 2, "notes", json!("a"), "notes"),
        (5, 3, "customer", json!({ "name": 1 }), "at '/customer/name'"),
    ] {
        let mut order = samples[sample]["value"].clone();
        order[field] = value;
        let error = registry.codec(Selector::Id(id), None).unwrap().encode(&order).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn a_corrupt_record_is_decoded_or_rejected() {
    let (registry, mut random) = (registry(), fastrand::Rng::with_seed(1));
    for mut record in samples().iter().map(record).cycle().take(3000) {
        let at = random.usize(5..record.len());
        record.splice(at..=at, vec![random.u8(..); random.usize(..6)]);
        assert!(matches!(decode(&registry, &record), Ok(Some(_)) | Err(SchemaError::Record(_))), "{record:?}");
    }
}

#[test]
fn a_schema_is_requested_once_and_other_records_cause_no_request() {
    let (sender, requests) = mpsc::channel();
    let address = start(move |stream| sender.send(()).map(|()| stream).unwrap());
    let registry = connect(&format!("http://{address}"), &[LOGIN]);
    for plain in [&b"plain text"[..], b"", b"\0\0\x01", &7u64.to_be_bytes()] {
        assert_eq!(decode(&registry, plain), Ok(None));
        assert_eq!(decode(&registry, RECORD).unwrap().unwrap(), "a");
    }
    assert_eq!(requests.try_iter().count(), 1);
    assert!(matches!(decode(&registry, b"\0\0\0\0\x63"), Err(SchemaError::NotFound(_))));
}

#[test]
fn references_cannot_be_local_files_or_endless() {
    let error = |selector| registry().codec(selector, None).err().unwrap().to_string();
    assert!(error(Selector::Id(5)).contains("not among the schema's references"));
    assert!(error(Selector::Subject("shop/x", Some(2))).contains("too many"));
}

#[test]
fn urls_are_tried_in_order_and_errors_omit_the_credentials() {
    let (broken, address) = (start(|_| Cursor::new(Vec::new())), start(identity));
    assert!(decode(&connect(&format!("http://{broken}, http://alice:s3%2Fcret@{address}"), &[]), RECORD).is_ok());
    assert!(decode(&connect(&format!("http://{address}"), &[("bearer.auth.token", "t0ken")]), RECORD).is_ok());
    for (address, cause) in [(address, "401 Unauthorized; check basic.auth.user.info"), (broken, "unavailable")] {
        let error = decode(&connect(&format!("http://alice:wrong@{address}"), &[]), RECORD).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("wrong"), "{error}");
    }
}

#[test]
fn tls_verifies_the_registry_and_presents_the_key_store() {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let (chain, key) = (vec![own.cert.der().clone()], PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into()));
    let config = Arc::new(builder.with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap());
    let address = start(move |stream| StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream));
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let settings = [
        ("schema.registry.ssl.truststore.certificates", &*certificate),
        LOGIN,
        ("schema.registry.ssl.keystore.certificate.chain", &certificate),
        ("schema.registry.ssl.keystore.key", &key),
    ];
    let decode = |settings| decode(&connect(&format!("https://{address}"), settings), RECORD);
    assert_eq!(decode(&settings[..]).unwrap().unwrap(), "a");
    assert!(decode(&settings[1..]).unwrap_err().to_string().contains("certificate"));
    assert!(matches!(decode(&settings[..2]), Err(SchemaError::Unavailable(_))));
}

#[test]
fn the_statuses_of_a_busy_registry_are_retried_and_rejections_are_not() {
    for (statuses, is_decoded) in [([408, 429, 500], true), ([502, 503, 504], true), ([429, 429, 403], false)] {
        let mut statuses = statuses.into_iter();
        let registry = scripted(move |_| statuses.next().map_or(Ok(json!({ "schema": "\"string\"" })), Err));
        assert_eq!(decode(&registry, RECORD).is_ok(), is_decoded);
    }
}

#[test]
fn ids_guids_and_their_references_are_looked_up_in_their_context() {
    let registry = scripted(|target| {
        let references = json!([{ "name": "E", "subject": "e", "version": 1 }]);
        let referrer =
            |subject: Option<&str>| json!({ "subject": subject, "schema": "\"E\"", "references": references });
        Ok(match target {
            "/schemas/ids/1?subject=home-value" => json!({ "schema": "\"int\"" }),
            "/schemas/ids/1?subject=linked-value" => referrer(Some(":.c:linked-value")),
            "/schemas/ids/1?subject=%3A.c%3As" | "/schemas/guids/01010101-0101-0101-0101-010101010101" => {
                referrer(None)
            }
            "/schemas/guids/01010101-0101-0101-0101-010101010101/ids" => json!([{ "context": ".c", "id": 1 }]),
            "/subjects/%3A.c%3Ae/versions/1?deleted=true" => {
                json!({ "schema": r#"{"type": "enum", "name": "E", "symbols": ["A"]}"# })
            }
            _ => return Err(404),
        })
    });
    for (subject, header, expected) in [
        ("home-value", &b"\0\0\0\0\x01"[..], "0"),
        ("linked-value", b"\0\0\0\0\x01", "\"A\""),
        (":.c:s", b"\0\0\0\0\x01", "\"A\""),
        ("home-value", &[1; 17], "\"A\""),
        ("home-value", &[1; 16], "the schema id header holds neither"),
        ("home-value", b"\0\0\0\0\x02", "its header names an unknown schema"),
    ] {
        let decoded = registry.decode(&[0], Some(header), subject, LogicalTypes::Underlying);
        let shown = decoded.map_or_else(|error| error.to_string(), |decoded| decoded.unwrap().json);
        assert!(shown.starts_with(expected), "{subject}: {shown}");
    }
}
