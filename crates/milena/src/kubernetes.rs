//! Calls the API server, as for the config providers' Secrets, with the pod's service account. The variables are those of the fabric8
//! client, which Strimzi uses. No setting names the API server, so none can send the account's token elsewhere.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_config::providers::kubernetes::{self, Kind, Object};
use milena_http_client::{Backoff, Limits, StatusCode};
use milena_security::Properties;
use milena_security::http::{self, Options};
use serde_json::Value;

/// Where a pod has the files of its service account.
const ACCOUNT_DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Enough for a list of the chart's 500 brokers.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Lets the settings of nodes and commands refer to Secrets and ConfigMaps.
pub fn enable_providers() {
    kubernetes::set_reader(|object| read(object).map_err(|error| format!("{error:#}").into()));
}

fn read(object: Object<'_>) -> Result<BTreeMap<String, String>> {
    let namespace = object.namespace.map_or_else(own_namespace, |namespace| Ok(namespace.to_owned()))?;
    let resource = if object.kind == Kind::Secret { "secrets" } else { "configmaps" };
    data(object.kind, &get(Some(&namespace), resource, object.name)?)
        .context("the API server sent a malformed response")
}

/// The pod's namespace.
pub fn own_namespace() -> Result<String> {
    // Outside a pod, this is the more helpful error.
    server()?;
    account_value("namespace", "KUBERNETES_NAMESPACE", "KUBENAMESPACE")
}

/// An object of the core API.
pub fn get(namespace: Option<&str>, resource: &str, name: &str) -> Result<Value> {
    let scope = namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
    let right = match namespace {
        Some(name) => format!("a Role with `get` on {resource} in namespace {name}"),
        None => format!("a ClusterRole with `get` on {resource}"),
    };
    send("GET", &format!("api/v1{scope}/{resource}/{name}"), None, &right)
}

/// Any request. The body of a PATCH is a merge patch.
pub fn request(method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    send(method, path, body, "a Role that allows this")
}

/// Retries only a GET, because the reason for a change may have passed. Returns no parser's error, which could quote a secret.
fn send(method: &str, path: &str, body: Option<&Value>, right: &str) -> Result<Value> {
    let server = server()?;
    let token = account_value("token", "KUBERNETES_AUTH_TOKEN", "KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN")?;
    let url = format!("{server}/{path}");
    let authority = account_file("ca.crt", "KUBERNETES_CERTS_CA_FILE");
    let trust = Properties::from_iter([("ssl.truststore.type", "PEM"), ("ssl.truststore.location", &authority)]);
    let limits = Limits { max_body_bytes: MAX_RESPONSE_BYTES, ..Limits::default() };
    let client = http::client(&url, &trust, Options { limits, uses_proxy: false, ..Options::default() })
        .context("reading the API server's CA (KUBERNETES_CERTS_CA_FILE)")?;
    let authorization = format!("Bearer {token}");
    let format = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let mut headers = vec![("Authorization", &*authorization), ("Accept", "application/json")];
    headers.extend(body.map(|_| ("Content-Type", format)));
    let body = body.map(Value::to_string);
    let mut status = None;
    let mut attempt = || {
        let response = client.request(method, &url, &headers, body.as_deref())?;
        status = Some(response.status);
        response.success(&[&token])
    };
    let outcome = if method == "GET" { Backoff::default().retry(attempt) } else { attempt() };
    match outcome {
        Ok(body) => serde_json::from_slice(&body)
            .ok()
            .filter(Value::is_object)
            .with_context(|| format!("{server} sent a malformed response")),
        Err(error) if status == Some(StatusCode::FORBIDDEN) => bail!("{error}. The service account needs {right}"),
        Err(error) => bail!("{url}: {error}"),
    }
}

fn data(kind: Kind, object: &Value) -> Option<BTreeMap<String, String>> {
    let decode = |text: &str| match kind {
        Kind::Secret => Some(String::from_utf8_lossy(&STANDARD.decode(text).ok()?).into_owned()),
        Kind::ConfigMap => Some(text.to_owned()),
    };
    // An empty object has no `data`, and an empty value can be null.
    let entries = object["data"].as_object().into_iter().flatten();
    entries.map(|(key, value)| Some((key.clone(), decode(value.as_str().unwrap_or_default())?))).collect()
}

/// The API server's URL. It has no default.
fn server() -> Result<String> {
    if let Some(url) = variable("KUBERNETES_MASTER") {
        let scheme = if url.contains("://") { "" } else { "https://" };
        return Ok(format!("{scheme}{}", url.trim_end_matches('/')));
    }
    let (host, port) = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT")).context(
        "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set. Outside a pod, set them or KUBERNETES_MASTER; \
         kubeconfig files are not read",
    )?;
    Ok(if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") })
}

/// The value of `value_variable`, or else the content of one of the account's files.
fn account_value(name: &str, value_variable: &str, path_variable: &str) -> Result<String> {
    let path = account_file(name, path_variable);
    let text = variable(value_variable).map_or_else(|| fs::read_to_string(path), Ok);
    // The path is not shown, because its variable is easily mistaken for that of the token itself.
    let text = text.with_context(|| {
        format!("no {name}: mount the service account at {ACCOUNT_DIRECTORY}, or name a file in {path_variable}")
    })?;
    Ok(text.trim().to_owned())
}

fn account_file(name: &str, path_variable: &str) -> String {
    variable(path_variable).unwrap_or_else(|| format!("{ACCOUNT_DIRECTORY}/{name}"))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
