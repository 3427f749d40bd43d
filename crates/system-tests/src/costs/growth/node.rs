//! One run of a world's node, and the requests of the steps.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::client::RawClient;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use milena_testkit::{ports, scrape, wire};
use serde_json::{Value, json};

use super::script::{Scope, Step};
use crate::security::responses::{error, int, items};

pub(super) const LISTENERS: [&str; 2] = ["broker", "controller"];

/// The requests that are sent before their responses are read. Those must fit the socket's buffers.
const PIPELINE: usize = 100;
/// A quadratic request under callgrind is slow, and must still get its count.
const TIMEOUT: Duration = Duration::from_mins(10);
/// The header and the fixed fields of a BrokerHeartbeat response.
const HEARTBEAT_UNTAGGED_BYTES: usize = 14;

/// The messages of a case.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) requests: u64,
    pub(super) request_bytes: u64,
    pub(super) response_bytes: u64,
}

pub(super) struct Node {
    pub(super) server: Server,
    pub(super) traffic: Traffic,
    metrics_address: String,
    /// By listener and user.
    connections: BTreeMap<(String, String), RawClient>,
    /// The connections of the steps with `waits`.
    waiting: Vec<RawClient>,
    /// The number of their requests since the last case began.
    unanswered: u64,
    /// The newest version of each advertised API, by listener and API.
    pub(super) apis: BTreeMap<(&'static str, String), i16>,
}

impl Node {
    pub(super) fn start(options: Options) -> Result<Self> {
        let metrics_address = format!("127.0.0.1:{}", ports::free());
        let server = options.listener("SASL").set("milena.metrics.listener", &metrics_address).start()?;
        let mut node = Self {
            server,
            traffic: Traffic::default(),
            metrics_address,
            connections: BTreeMap::new(),
            waiting: Vec::new(),
            unanswered: 0,
            apis: BTreeMap::new(),
        };

        let names = BTreeMap::from_iter(wire::apis()?);
        for listener in LISTENERS {
            for api in items(&node.connect(listener, "admin")?.call("ApiVersions", 0, &json!({}))?["apiKeys"]) {
                let name =
                    names.get(&i16::try_from(int(&api["apiKey"]))?).with_context(|| format!("unknown: {api}"))?;
                node.apis.insert((listener, name.clone()), int(&api["maxVersion"]).try_into()?);
            }
        }
        Ok(node)
    }

    pub(super) fn pid(&self) -> Result<u32> {
        self.server.pid().context("the server is not running")
    }

    /// Resets the traffic. The case pays for the responses to the requests that wait for it.
    pub(super) fn begin_case(&mut self) {
        self.traffic = Traffic { requests: std::mem::take(&mut self.unanswered), ..Traffic::default() };
    }

    pub(super) fn scrape(&mut self) -> Result<()> {
        let (status, metrics) = scrape::get(&self.metrics_address, "/metrics")?;
        ensure!(status == 200, "status {status}: {metrics}");
        self.traffic.response_bytes += metrics.len() as u64;
        Ok(())
    }

    /// Sends the requests of a step, and returns the last response.
    pub(super) fn send(&mut self, step: &Step, scope: Scope<'_>) -> Result<Value> {
        let times = step.option("times").map_or(Some(1), |times| scope.size(times)).context("invalid `times`")?;
        let version = self.version(step, scope.listener)?;
        let mut frames = Vec::new();
        for request in 0..times {
            let scope = Scope { request, ..scope };
            let client_id = scope.fill(&step.options["client"])?;
            let client_id = client_id.as_str().or(Some("test"));
            frames.push(wire::framed(&wire::request(&step.api, version, 0, client_id, &scope.fill(&step.request)?)?));
        }

        let user = step.option("user").unwrap_or("admin");
        if step.options["waits"] == true {
            for frame in frames {
                let mut client = self.connect(scope.listener, user)?;
                client.send_bytes(&frame)?;
                self.waiting.push(client);
                self.unanswered += 1;
            }
            return Ok(Value::Null);
        }

        let key = (scope.listener.to_owned(), user.to_owned());
        let mut client = self.connections.remove(&key).map_or_else(|| self.connect(scope.listener, user), Ok)?;
        let response = self.exchange(&mut client, step, version, &frames, scope)?;
        self.connections.insert(key, client);
        Ok(response)
    }

    fn exchange(
        &mut self,
        client: &mut RawClient,
        step: &Step,
        version: i16,
        frames: &[Vec<u8>],
        scope: Scope<'_>,
    ) -> Result<Value> {
        let expected = step.option("error").unwrap_or("NONE");
        let mut call = |frames: &[Vec<u8>]| {
            client.send_bytes(&frames.concat())?;
            let mut response = Value::Null;
            for request in frames {
                let frame = client.next_frame()?;
                self.traffic.requests += 1;
                self.traffic.request_bytes += request.len() as u64;
                self.traffic.response_bytes += frame.len() as u64;

                response = decode(&step.api, version, frame)?;
                let found = error(&response);
                let is_polled = step.options["until"].is_object();
                ensure!(found == expected || is_polled, "{found} instead of {expected}: {:.600}", response.to_string());
            }
            Ok(response)
        };

        if let Value::Object(values) = scope.fill(&step.options["until"])? {
            let is_final = |response: &Value| {
                error(response) == expected && values.iter().all(|(path, value)| has(response, path, value))
            };
            return poll(&format!("{expected} and {values:?}"), || call(frames), is_final);
        }
        frames.chunks(PIPELINE).try_fold(Value::Null, |_, frames| call(frames))
    }

    fn version(&self, step: &Step, listener: &str) -> Result<i16> {
        if let Some(version) = step.options["version"].as_i64() {
            return Ok(version.try_into()?);
        }
        let newest = self.apis.iter().find(|((on, api), _)| *on == listener && *api == step.api);
        Ok(*newest.with_context(|| format!("the {listener} does not advertise {}", step.api))?.1)
    }

    fn connect(&self, listener: &str, user: &str) -> Result<RawClient> {
        let address = self.server.listener(if listener == "broker" { "SASL" } else { "CONTROLLER" })?;
        let mut client = RawClient::connect(address)?;
        client.timeout = TIMEOUT;

        if user != "nobody" {
            client.call("SaslHandshake", 1, &json!({"mechanism": "PLAIN"}))?;
            let login = json!({"authBytes": wire::base64(format!("\0{user}\0{user}-pw").as_bytes())});
            let response = client.call("SaslAuthenticate", 2, &login)?;
            ensure!(error(&response) == "NONE", "the login of {user}: {response}");
        }
        Ok(client)
    }
}

/// Whether a response has this value at `path`, or an array of this length.
fn has(response: &Value, path: &str, expected: &Value) -> bool {
    match response.pointer(path) {
        Some(Value::Array(found)) => *expected == found.len(),
        found => found == Some(expected),
    }
}

fn decode(api: &str, version: i16, mut frame: Vec<u8>) -> Result<Value> {
    // The test kit rejects Milena's own tagged fields, and this is the only response that has some without being asked.
    if api == "BrokerHeartbeat" {
        frame.truncate(HEARTBEAT_UNTAGGED_BYTES);
        frame.push(0);
    }
    Ok(wire::response(api, version, &frame)?.body)
}
