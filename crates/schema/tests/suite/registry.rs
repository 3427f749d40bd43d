use std::convert::identity;
use std::io::Cursor;
use std::sync::{Arc, mpsc};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_schema::{RegistryClient, SchemaError, Selector};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use crate::mock::{USER_INFO, samples, start};

const LOGIN: (&str, &str) = ("basic.auth.user.info", USER_INFO);
/// The Avro string "a".
const RECORD: &[u8] = b"\0\0\0\0\x04\x02a";

fn connect(url: &str, settings: &[(&str, &str)]) -> RegistryClient {
    RegistryClient::from_properties([&[("schema.registry.url", url)], settings].concat()).unwrap().unwrap()
}

fn registry() -> RegistryClient {
    connect(&format!("http://{}/", start(identity)), &[LOGIN])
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
        assert_eq!(registry.decode(&record).unwrap().unwrap().value, sample["value"]);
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
        assert!(matches!(registry.decode(&record), Ok(Some(_)) | Err(SchemaError::Record(_))), "{record:?}");
    }
}

#[test]
fn a_schema_is_requested_once_and_other_records_cause_no_request() {
    let (sender, requests) = mpsc::channel();
    let address = start(move |stream| sender.send(()).map(|()| stream).unwrap());
    let registry = connect(&format!("http://{address}"), &[LOGIN]);
    for plain in [&b"plain text"[..], b"", b"\0\0\x01", &7u64.to_be_bytes()] {
        assert_eq!(registry.decode(plain), Ok(None));
        assert_eq!(registry.decode(RECORD).unwrap().unwrap().value, "a");
    }
    assert_eq!(requests.try_iter().count(), 1);
    assert!(matches!(registry.decode(b"\0\0\0\0\x63"), Err(SchemaError::NotFound(_))));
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
    assert!(connect(&format!("http://{broken}, http://alice:s3%2Fcret@{address}"), &[]).decode(RECORD).is_ok());
    assert!(connect(&format!("http://{address}"), &[("bearer.auth.token", "t0ken")]).decode(RECORD).is_ok());
    for (address, cause) in [(address, "401 Unauthorized; check basic.auth.user.info"), (broken, "unavailable")] {
        let error = connect(&format!("http://alice:wrong@{address}"), &[]).decode(RECORD).unwrap_err().to_string();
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
    let decode = |settings| connect(&format!("https://{address}"), settings).decode(RECORD);
    assert_eq!(decode(&settings[..]).unwrap().unwrap().value, "a");
    assert!(decode(&settings[1..]).unwrap_err().to_string().contains("certificate"));
    assert!(matches!(decode(&settings[..2]), Err(SchemaError::Unavailable(_))));
}
