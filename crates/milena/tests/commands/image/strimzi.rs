//! Strimzi's config providers, with a mock of the Kubernetes API.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_http::{Request, Response, StatusCode};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::secrets::{DATA, tls_client};
use super::*;
use crate::nodes::assert_output;

const TOKEN: &str = "dummy-token";
const MAP_PROVIDER: &str = "io.strimzi.kafka.KubernetesConfigMapConfigProvider";

fn respond(request: &Request) -> Response {
    let file = |name| STANDARD.encode(fs::read(format!("{DATA}/{name}")).unwrap());
    let failure = |status| milena_http::text(status, json!({ "kind": "Status", "message": "the reason" }).to_string());
    let data = match request.uri().path().trim_start_matches("/api/v1/namespaces/") {
        _ if request.headers()["authorization"] != format!("Bearer {TOKEN}") => {
            return failure(StatusCode::UNAUTHORIZED);
        }
        "own/secrets/node" => json!({ "node.key": file("ec.key"), "node.crt": file("ec.crt") }),
        "shared/secrets/trust" => {
            json!({ "a.crt": file("pinned.crt"), "b.crt": file("ca.crt"), "b.p12": file("trust.p12") })
        }
        "own/configmaps/place" => json!({ "2": "west", "1": "eu" }),
        "own/secrets/empty" => Value::Null,
        "own/secrets/broken" => json!({ "key": TOKEN }),
        "own/secrets/private" => return failure(StatusCode::FORBIDDEN),
        _ => return failure(StatusCode::NOT_FOUND),
    };
    milena_http::text(StatusCode::OK, json!({ "data": data }).to_string())
}

/// An API server that is unavailable for its first request.
fn api_server() -> milena_http::Server {
    let chain = vec![CertificateDer::from_pem_file(format!("{DATA}/ec.crt")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(format!("{DATA}/ec.key")).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let tls = Arc::new(builder.with_no_client_auth().with_single_cert(chain, key).unwrap());
    let options = milena_http::Options { tls: Some(Arc::new(move || Arc::clone(&tls))), ..Default::default() };
    let is_available = AtomicBool::new(false);
    let handler: milena_http::Handler = Arc::new(move |request| {
        Box::pin(std::future::ready(match is_available.swap(true, Ordering::Relaxed) {
            true => respond(&request),
            false => milena_http::text(StatusCode::SERVICE_UNAVAILABLE, ""),
        }))
    });
    milena_http::Server::start(TcpListener::bind("127.0.0.1:0").unwrap(), options, handler).unwrap()
}

/// The entry point in a pod of the namespace `own`.
fn pod(image: &Image, api: &milena_http::Server) -> Command {
    let mut command = image.run();
    for (variable, content) in [("KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN", TOKEN), ("KUBENAMESPACE", "own\n")] {
        fs::write(image.path(variable), content).unwrap();
        command.env(variable, image.path(variable));
    }
    as_test_containers(&mut command).envs([
        ("KUBERNETES_SERVICE_HOST", "127.0.0.1"),
        ("KUBERNETES_SERVICE_PORT", &api.address().port().to_string()),
        ("KUBERNETES_CERTS_CA_FILE", &format!("{DATA}/ca.crt")),
        ("KAFKA_CONFIG_PROVIDERS", "secrets,maps"),
        ("KAFKA_CONFIG_PROVIDERS_SECRETS_CLASS", "io.strimzi.kafka.KubernetesSecretConfigProvider"),
        ("KAFKA_CONFIG_PROVIDERS_MAPS_CLASS", MAP_PROVIDER),
        ("KAFKA_CONFIG_PROVIDERS_MAPS_PARAM_SEPARATOR", "-"),
        (
            "KAFKA_LISTENERS",
            &format!("SSL://127.0.0.1:0,BROKER://127.0.0.1:0,CONTROLLER://127.0.0.1:{}", ports::free()),
        ),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "SSL:SSL,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT"),
        ("KAFKA_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_SSL_KEYSTORE_TYPE", "PEM"),
        ("KAFKA_SSL_KEYSTORE_KEY", "${secrets:node:node.key}"),
        ("KAFKA_SSL_KEYSTORE_CERTIFICATE_CHAIN", "${secrets:own/node:node.crt}"),
        ("KAFKA_SSL_TRUSTSTORE_TYPE", "PEM"),
        ("KAFKA_SSL_TRUSTSTORE_CERTIFICATES", "${secrets:shared/trust:*.crt}"),
        ("KAFKA_BROKER_RACK", "${maps:place:?}${secrets:empty:absent}-1"),
    ]);
    command
}

#[test]
fn a_node_takes_its_static_settings_from_secrets_and_config_maps() {
    let image = Image::new();
    let api = api_server();
    let running = Running::start(&mut pod(&image, &api));
    assert!(running.is_ready(), "{:?}", running.lines);
    let [tls, plain] = ["SSL", "BROKER"].map(|name| at(&running.address(name).replace("localhost", "127.0.0.1")));
    assert_output(&tls, &format!("cluster describe {}", tls_client(&image)), 0, "eu-west-1");
    let dynamic = format!("config.providers=m,config.providers.m.class={MAP_PROVIDER},log.retention.ms=${{m:place:1}}");
    let alter = format!("kafka-configs {{at}} --broker 1 --alter --add-config {dynamic}");
    assert_output(&plain, &alter, 1, "A dynamic value cannot refer to a Kubernetes ConfigMap");
}

#[test]
fn an_object_that_cannot_be_read_stops_the_start_with_the_cause() {
    let image = Image::new();
    let api = api_server();
    for (variable, value, cause) in [
        ("KAFKA_SSL_KEYSTORE_KEY", "${secrets:absent:key}", "404"),
        ("KAFKA_SSL_KEYSTORE_KEY", "${secrets:private:key}", "`get` on secrets in namespace own"),
        ("KAFKA_SSL_KEYSTORE_KEY", "${secrets:broken:key}", "malformed response"),
        ("KUBERNETES_AUTH_TOKEN", "expired", "the reason"),
        ("KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN", TOKEN, "mount the service account"),
        ("KUBERNETES_CERTS_CA_FILE", &format!("{DATA}/pinned.crt"), "certificate"),
        ("KUBERNETES_SERVICE_HOST", "", "Outside a pod"),
    ] {
        let output = crate::finish(
            pod(&image, &api).env(variable, value).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap(),
        );
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(cause) && !error.contains(TOKEN), "{value}: {error}");
    }
}
