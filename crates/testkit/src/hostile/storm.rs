//! Fuzzes every advertised API and version from several connections, with schema-valid random bodies and with randomly
//! mutated frames. A valid request must get a schema-valid response. An invalid one may only close its own connection.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::batch::{Batch, Codec};
use crate::client::{Event, RawClient};
use crate::server::Server;
use crate::wire::{self, Words};

/// Concurrent connections.
const CONNECTIONS: u64 = 6;
/// Frames per connection and round.
const FRAMES: u64 = 2500;
/// Allowed memory growth in MiB, for the topics, groups and producers that the storm creates and for reusable buffers.
const GROWTH_MIB: u64 = 160;
/// Maximum number of server threads, including all that it may start.
const THREADS: usize = 64;
/// APIs whose responses wait for other clients or for a timeout.
const WAITING: [&str; 3] = ["Fetch", "JoinGroup", "SyncGroup"];
/// Bounds the number of values kept from responses for reuse in requests.
const MAX_LEARNED_VALUES: usize = 24;
const T0: i64 = 1_700_000_000_000;

/// An API and the version range to send.
type Api = (String, i16, i16);

/// Sends the storm and checks the server during and after it.
pub(super) fn storm(server: &Server) -> Result<()> {
    let apis = advertised(server)?;
    let seed = std::env::var("MILENA_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let before = super::resident_mib(server)?;
    std::thread::scope(|scope| {
        let senders: Vec<_> = (0..CONNECTIONS)
            .map(|number| {
                let rng = Rng::with_seed(seed * CONNECTIONS + number);
                let apis = &apis;
                scope.spawn(move || Sender { server, apis, words: words(), rng, client: None }.run())
            })
            .collect();
        let mut ends =
            senders.into_iter().map(|sender| sender.join().unwrap_or_else(|_| bail!("a sender has panicked")));
        ends.try_for_each(|end| end.with_context(|| format!("seed {seed}")))
    })?;
    server.client()?.call("Metadata", 1, &json!({"topics": []})).context("another connection failed")?;
    let (after, threads) = (super::resident_mib(server)?, threads(server)?);
    ensure!(after <= before + GROWTH_MIB, "resident memory went from {before} to {after} MiB");
    ensure!(threads <= THREADS, "{threads} threads");
    Ok(())
}

fn threads(server: &Server) -> Result<usize> {
    let pid = server.pid().context("the server is not running")?;
    Ok(std::fs::read_dir(format!("/proc/{pid}/task"))?.count())
}

/// The advertised APIs, with the versions that are also in the schema.
fn advertised(server: &Server) -> Result<Vec<Api>> {
    let response = server.client()?.call("ApiVersions", 0, &json!({}))?;
    let keys = response["apiKeys"].as_array().context("no APIs")?;
    let names = wire::apis()?;
    let number = |api: &Value, name: &str| api[name].as_i64().and_then(|n| i16::try_from(n).ok()).context("a number");
    keys.iter()
        .map(|api| {
            let key = number(api, "apiKey")?;
            let name = names.iter().find(|(k, _)| *k == key).map(|(_, name)| name.clone()).context("no schema")?;
            let min = *wire::schema(&format!("{name}Request"))?.versions().start();
            Ok((name, number(api, "minVersion")?.max(min), number(api, "maxVersion")?))
        })
        .collect()
}

fn words() -> Words {
    let texts = [
        "",
        "a",
        "b",
        "gone",
        "a/b",
        "..",
        "__consumer_offsets",
        "__transaction_state",
        "__cluster_metadata",
        "consumer",
        "range",
        "uniform",
        "1",
        "-1",
        "77",
        "cleanup.policy",
        "compact",
        "delete",
        "segment.bytes",
        "1048576",
        "retention.ms",
        "flush.messages",
        "compression.type",
        "zstd",
        "9223372036854775807",
        "log.cleaner.threads",
        "message.timestamp.type",
        "LogAppendTime",
        "(a+)+$",
        "[a-z]{1,1000}",
        "é\u{10ffff}",
        "Ongoing",
        "Stable",
        "classic",
    ];
    let mut texts: Vec<String> = texts.map(str::to_owned).into();
    texts.extend([249, 250, 32_000].map(|length| "x".repeat(length)));
    let mut bytes = vec![Vec::new(), vec![0; 12], vec![0xff; 40]];
    for codec in Codec::ALL {
        bytes.push(Batch::of(3, T0).with(codec).build());
    }
    for (attributes, producer_id, base_sequence) in
        [(0, 1, 0), (0, 2, i32::MAX), (0x10, 3, 0), (0x30, 3, -1), (0, -7, 0)]
    {
        bytes.push(Batch { attributes, producer_id, producer_epoch: 0, base_sequence, ..Batch::of(2, T0) }.build());
    }
    Words {
        texts,
        uuids: ["AAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAQ", "dGhpc2lzbm90YXRvcGljIQ"].map(str::to_owned).into(),
        bytes: bytes.iter().map(|bytes| wire::base64(bytes)).collect(),
        numbers: (-3..10).chain([30, 1000, 60_000, T0]).collect(),
    }
}

/// Uses one connection at a time and reconnects when it is closed.
struct Sender<'s> {
    server: &'s Server,
    apis: &'s [Api],
    words: Words,
    rng: Rng,
    client: Option<RawClient>,
}

impl Sender<'_> {
    fn run(mut self) -> Result<()> {
        for number in 0..FRAMES * crate::rounds() {
            let (api, min, max) = self.rng.choice(self.apis).context("no APIs")?.clone();
            let version = self.rng.i16(min..=max);
            let body = wire::any(&format!("{api}Request"), version, &self.words, &mut self.rng)?;
            let request = wire::request(&api, version, number as i32, Some("storm"), &body)?;
            let mut client = match self.client.take() {
                Some(client) => client,
                None => self.server.client()?,
            };
            if self.rng.u8(..3) == 0 {
                let spoiled = corrupt(request, &mut self.rng);
                // The server may have closed the connection because of the previous frame.
                let is_open = client.send_frame(&spoiled).is_ok() && self.rng.bool();
                let event = if is_open { client.next_event(Duration::from_millis(20))? } else { Event::Silent };
                self.client = matches!(event, Event::Frame(_)).then_some(client);
            } else {
                let response = sent(&mut client, &api, version, number as i32, &request, &body);
                let response = response.with_context(|| format!("{api} v{version} {}", shortened(&body)))?;
                if let Some(response) = response {
                    self.learn("", &response);
                    self.client = Some(client);
                }
            }
        }
        Ok(())
    }

    /// Keeps the ids that the server has assigned.
    fn learn(&mut self, key: &str, value: &Value) {
        match value {
            Value::Object(object) => object.iter().for_each(|(key, value)| self.learn(key, value)),
            Value::Array(all) => all.iter().take(3).for_each(|value| self.learn(key, value)),
            Value::String(text) => match key {
                "memberId" | "leader" if !text.is_empty() => remember(&mut self.words.texts, text.clone()),
                "topicId" => remember(&mut self.words.uuids, text.clone()),
                _ => {}
            },
            Value::Number(number) if ["producerId", "sessionId", "generationId", "memberEpoch"].contains(&key) => {
                remember(&mut self.words.numbers, number.as_i64().unwrap_or(0));
            }
            _ => {}
        }
    }
}

/// Appends a new value. A full pool evicts the oldest value after the first `MAX_LEARNED_VALUES`.
fn remember<T: PartialEq>(all: &mut Vec<T>, new: T) {
    if !all.contains(&new) {
        if all.len() > 2 * MAX_LEARNED_VALUES {
            all.remove(MAX_LEARNED_VALUES);
        }
        all.push(new);
    }
}

/// Sends a valid request and checks that the response matches the schema. Returns `None` if the connection must be
/// dropped.
fn sent(
    client: &mut RawClient,
    api: &str,
    version: i16,
    correlation: i32,
    request: &[u8],
    body: &Value,
) -> Result<Option<Value>> {
    client.send_frame(request)?;
    let is_silent = api == "Produce" && body["acks"].as_i64().unwrap_or(0) == 0;
    let waits = is_silent || WAITING.contains(&api);
    let event = client.next_event(if waits { Duration::from_millis(30) } else { Duration::from_secs(30) })?;
    let frame = match event {
        Event::Frame(frame) => frame,
        Event::Silent if waits => return Ok(None),
        Event::Closed if is_silent || names_unknown(api, body) => return Ok(None),
        other => bail!("{other:?} instead of a response"),
    };
    ensure!(!is_silent, "a response to acks=0");
    let reply = wire::response(api, version, &frame)?;
    ensure!(reply.correlation == correlation, "correlation id {} instead of {correlation}", reply.correlation);
    ensure!(reply.trailing == 0, "{} bytes after the response", reply.trailing);
    Ok(Some(reply.body))
}

/// Whether an ACL or ACL filter has an UNKNOWN element. Such a request closes its connection, as in Apache Kafka.
fn names_unknown(api: &str, body: &Value) -> bool {
    let rules = match api {
        "DescribeAcls" => std::slice::from_ref(body),
        "CreateAcls" => body["creations"].as_array().map_or(&[][..], Vec::as_slice),
        "DeleteAcls" => body["filters"].as_array().map_or(&[][..], Vec::as_slice),
        _ => return false,
    };
    let kind = if api == "CreateAcls" { "resourceType" } else { "resourceTypeFilter" };
    let pattern = if api == "CreateAcls" { "resourcePatternType" } else { "patternTypeFilter" };
    let is_unknown = |rule: &Value| {
        let is_zero = |name: &str| rule[name].as_i64().unwrap_or(0) == 0;
        [kind, "operation", "permissionType"].into_iter().any(is_zero) || rule[pattern] == 0
    };
    rules.iter().any(is_unknown)
}

fn shortened(body: &Value) -> String {
    body.to_string().chars().take(3000).collect()
}

/// Mutates a frame at random, but rarely its API key and version.
fn corrupt(mut frame: Vec<u8>, rng: &mut Rng) -> Vec<u8> {
    const ABSURD: [&[u8]; 6] = [
        &[0x7f, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff],
        &[0x80, 0, 0, 0],
        &[0xff, 0xff, 0xff, 0xff, 0x07],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
        &[0x7f, 0xff],
    ];
    for _ in 0..rng.usize(1..4) {
        let from = if rng.u8(..10) == 0 { 0 } else { 8.min(frame.len()) };
        let at = from + rng.usize(..(frame.len() - from).max(1));
        match rng.u8(..5) {
            0 => frame.truncate(at),
            1 => {
                let more: Vec<u8> = (0..rng.usize(..20)).map(|_| rng.u8(..)).collect();
                let at = at.min(frame.len());
                frame.splice(at..at, more).for_each(drop);
            }
            2 => {
                let bytes = ABSURD[rng.usize(..ABSURD.len())];
                let (start, end) = (at.min(frame.len()), (at + bytes.len()).min(frame.len()));
                frame.splice(start..end, bytes.iter().copied()).for_each(drop);
            }
            3 => {
                let end = frame.len().min(at + 30);
                let again = frame.get(at..end).unwrap_or_default().to_vec();
                frame.splice(at.min(end)..at.min(end), again).for_each(drop);
            }
            _ => {
                if let Some(byte) = frame.get_mut(at) {
                    *byte ^= 1 << rng.u8(..8);
                }
            }
        }
    }
    frame
}
