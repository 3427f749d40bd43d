//! TLS with an OpenSSL client, which presents `client.certificate`, and the reload of stores with `configs`.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use milena_testkit::wire;
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use crate::security::connection::{Connection, TIMEOUT, if_closed, s_client};
use crate::security::responses::{error, fields, items, text};
use crate::system;

pub(super) const ALL: Procedures = &[
    ("tls", |cx| handshake(cx, text(&cx.case["options"]))),
    ("tls-versions", |cx| VERSIONS.into_iter().map(|version| handshake(cx, version)).collect()),
    ("tls-advertised", advertised),
    ("tls-pipelined", pipelined),
    ("tls-plaintext-client", plaintext_client),
    ("tls-resumed", resumed),
    ("tls-sasl", sasl),
    ("tls-token", token),
    ("reload", reload),
    ("reload-in-place", reload_in_place),
    ("reload-inline", reload_inline),
    ("reload-result", |cx| alter(cx, &cx.case["configs"])),
    ("reload-trust", reload_trust),
];

const VERSIONS: [&str; 2] = ["-tls1_2", "-tls1_3"];
/// The content type of a TLS record with an alert.
const ALERT: u8 = 21;

fn connect(cx: &Context<'_>, options: &str) -> Result<Connection> {
    let certificate = cx.case["client"]["certificate"].as_str().map(|name| format!("-cert {name}.pem"));
    Connection::tls(&cx.suite.fixtures, cx.addr()?, &format!("{} {options}", certificate.unwrap_or_default()))
}

/// The TLS version and the principal of a new connection.
fn handshake(cx: &Context<'_>, options: &str) -> Result<Value> {
    let mut connection = connect(cx, options)?;
    let outcome = connection.principal().and_then(|principal| Ok(json!([connection.into_tls_version()?, principal])));
    if_closed("refused", outcome)
}

fn advertised(cx: &mut Context<'_>) -> Result<Value> {
    let (response, port) = (connect(cx, "")?.call("Metadata", 12, &json!({}))?, cx.addr()?.port());
    Ok(items(&response["brokers"]).iter().map(|broker| broker["port"] == port).collect())
}

fn api_versions(correlation: i32) -> Result<Vec<u8>> {
    Ok(wire::framed(&wire::header("ApiVersions", 0, correlation, None)?))
}

fn pipelined(cx: &mut Context<'_>) -> Result<Value> {
    let mut connection = connect(cx, "")?;
    connection.raw.send_bytes(&(0..50).map(api_versions).collect::<Result<Vec<_>>>()?.concat())?;
    Ok((0..50).all(|correlation| connection.raw.receive("ApiVersions", 0, correlation).is_ok()).into())
}

fn plaintext_client(cx: &mut Context<'_>) -> Result<Value> {
    let (mut stream, mut received) = (TcpStream::connect(cx.addr()?)?, Vec::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&api_versions(1)?)?;
    if let Err(error) = stream.read_to_end(&mut received) {
        ensure!(error.kind() == ErrorKind::ConnectionReset, error);
    }
    let answer =
        if matches!(received[..], [] | [ALERT, ..]) { json!("a TLS alert or nothing") } else { received.into() };
    Ok(json!([{"answer": answer}, handshake(cx, "")?]))
}

fn resumed(cx: &mut Context<'_>) -> Result<Value> {
    let resume = |version| {
        connect(cx, &format!("{version} -sess_out session{version}"))?.principal()?;
        // Without a certificate, only the resumed session can supply the principal.
        let options = format!("{version} -sess_in session{version}");
        Ok(json!({"who": Connection::tls(&cx.suite.fixtures, cx.addr()?, &options)?.principal()?}))
    };
    VERSIONS.into_iter().map(resume).collect()
}

fn sasl(cx: &mut Context<'_>) -> Result<Value> {
    let mut connection = connect(cx, "")?;
    Ok(json!([handshake(cx, "")?, connection.log_in(&cx.case["client"])?, connection.principal()?]))
}

fn token(cx: &mut Context<'_>) -> Result<Value> {
    let response = cx.request("CreateDelegationToken")?.send(&mut connect(cx, "")?)?;
    Ok(json!({"errorCode": error(&response), "principalName": response["principalName"]}))
}

/// Sets dynamic configs of the broker.
fn alter(cx: &Context<'_>, configs: &Value) -> Result<Value> {
    let config = |(name, value)| Ok(json!({"name": name, "value": cx.suite.fixtures.resolve(text(value))?}));
    let mut request = cx.request("IncrementalAlterConfigs/broker")?;
    request.body["resources"][0]["configs"] = fields(configs).map(config).collect::<Result<_>>()?;
    request.body["validateOnly"] = (cx.case["validate"] == true).into();
    Ok(json!({"errorCode": error(&request.send(&mut cx.node.log_in("admin")?)?)}))
}

/// The name of the certificate that a new connection gets.
fn served(cx: &Context<'_>) -> Result<Option<&'static str>> {
    let output = system::output(&mut s_client(&cx.suite.fixtures, cx.addr()?, ""))?;
    let is_served = |name: &&str| cx.suite.fixtures.read(&format!("{name}.crt")).is_ok_and(|pem| output.contains(&pem));
    Ok(["ec", "renewed", "moresan", "other"].into_iter().find(is_served))
}

fn reload(cx: &mut Context<'_>) -> Result<Value> {
    let mut open = connect(cx, "")?;
    open.principal()?;
    Ok(json!([alter(cx, &cx.case["configs"])?, served(cx)?, open.principal()?]))
}

fn reload_in_place(cx: &mut Context<'_>) -> Result<Value> {
    let dir = cx.suite.fixtures.dir();
    std::fs::copy(dir.join("renewed.p12"), dir.join("in-place.p12"))?;
    Ok(json!([alter(cx, &cx.case["configs"])?, served(cx)?]))
}

fn reload_inline(cx: &mut Context<'_>) -> Result<Value> {
    let result = alter(cx, &cx.case["configs"])?;
    let response = cx.as_admin("DescribeConfigs/broker")?;
    let described: Value = items(&response["results"][0]["configs"])
        .iter()
        .filter(|config| config["name"] == "listener.name.test.ssl.keystore.key")
        .map(|key| json!([key["value"], key["isSensitive"], key["configSource"], key.to_string().contains("BEGIN")]))
        .collect();
    Ok(json!([result, served(cx)?, described]))
}

fn reload_trust(cx: &mut Context<'_>) -> Result<Value> {
    let (first, second) = ("-cert carol.pem", "-cert stranger.pem");
    let trust = |file: &str| alter(cx, &json!({"listener.name.test.ssl.truststore.location": file}));
    let mut open = connect(cx, first)?;
    open.principal()?;
    let added = [handshake(cx, second)?, trust("$DIR/both-cas.crt")?, handshake(cx, second)?];
    let removed = [trust("$DIR/second-ca.crt")?, handshake(cx, first)?, open.principal()?];
    Ok([added, removed].concat().into())
}
