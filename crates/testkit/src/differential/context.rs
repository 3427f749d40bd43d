//! The context of a case: a server, a connection, unique resource names, and shared helpers.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::normalise::{Names, error};
use crate::batch::{Batch, Record, Stored};
use crate::client::{Event, RawClient};
use crate::requests::{Fetch, Produce};
use crate::server::{Kind, Server};
use crate::wait::poll;
use crate::{ready, wire};

/// How long a test waits before it concludes that no response is coming.
pub(super) const SILENCE: Duration = Duration::from_millis(1500);

/// Server properties that are the same for all cases.
#[derive(Debug, Clone)]
pub(super) struct ServerInfo {
    /// API keys that the server advertises.
    pub(super) served: Vec<i64>,
    pub(super) cluster: String,
    pub(super) host: String,
    pub(super) port: i64,
    pub(super) node: i64,
}

impl ServerInfo {
    /// Queries the server.
    pub(super) fn query(server: &Server) -> Result<Self> {
        let mut client = server.client()?;
        let apis = client.call("ApiVersions", 0, &json!({}))?;
        let keys = apis["apiKeys"].as_array().context("no keys")?;
        let metadata = client.call("Metadata", 9, &json!({"topics": []}))?;
        let broker = &metadata["brokers"][0];
        Ok(Self {
            served: keys.iter().filter_map(|k| k["apiKey"].as_i64()).collect(),
            cluster: metadata["clusterId"].as_str().unwrap_or_default().to_owned(),
            host: broker["host"].as_str().unwrap_or_default().to_owned(),
            port: broker["port"].as_i64().unwrap_or_default(),
            node: broker["nodeId"].as_i64().unwrap_or_default(),
        })
    }
}

/// One case's view of the server.
pub(super) struct Context<'a> {
    pub(super) server: &'a Server,
    pub(super) info: &'a ServerInfo,
    pub(super) names: Names,
    client: Option<RawClient>,
    /// Number of topics that [`Self::catch_up`] has created.
    later_topics: usize,
    /// Whether the recorded outcome has a request without a reaction.
    expects_silence: bool,
}

impl<'a> Context<'a> {
    /// `number` is unique to the case, so two cases never share a topic name. The prefix has ten characters, like the
    /// one the outcomes were recorded with.
    pub(super) fn new(server: &'a Server, info: &'a ServerInfo, number: usize, recorded: &Value) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as i64);
        let names = Names {
            prefix: format!("case{number:06}"),
            t0: now - 60_000,
            cluster: info.cluster.clone(),
            host: info.host.clone(),
            port: info.port,
            node: info.node,
            ..Names::default()
        };
        let recorded = recorded.to_string();
        let expects_silence = recorded.contains(r#""open""#) || recorded.contains("NO_REPLY");
        Self { server, info, names, client: None, later_topics: 0, expects_silence }
    }

    /// Waits for `silence` if the case expects no reaction, and otherwise for the whole request timeout.
    pub(super) fn next_event(&self, client: &mut RawClient, silence: Duration) -> Result<Event> {
        client.next_event(if self.expects_silence { silence } else { client.timeout })
    }

    /// Prefixes a short topic, group or other name so that it is unique to the case.
    pub(super) fn name(&self, short: &str) -> String {
        format!("{}-{short}", self.names.prefix)
    }

    /// Whether the server is Apache Kafka.
    pub(super) fn is_oracle(&self) -> bool {
        matches!(self.server.kind(), Kind::Kafka(_))
    }

    pub(super) fn t0(&self) -> i64 {
        self.names.t0
    }

    /// A new connection.
    pub(super) fn connect(&self) -> Result<RawClient> {
        self.server.client()
    }

    /// The case's connection, opened on first use.
    pub(super) fn client(&mut self) -> Result<&mut RawClient> {
        if self.client.is_none() {
            self.client = Some(self.server.client()?);
        }
        self.client.as_mut().context("connected above")
    }

    /// Drops the case's connection. The next call opens a new one.
    pub(super) fn reconnect(&mut self) {
        self.client = None;
    }

    /// Sends a request and returns the raw response.
    pub(super) fn call(&mut self, api: &str, version: i16, body: Value) -> Result<Value> {
        let key = wire::schema(&format!("{api}Request"))?.api_key.context("not an API")?;
        if !self.info.served.contains(&i64::from(key)) {
            bail!("{api} is not served");
        }
        let response = self.client()?.call(api, version, &body);
        if response.is_err() {
            self.client = None;
        }
        response
    }

    /// Sends a request and returns the normalised response.
    pub(super) fn request(&mut self, api: &str, version: i16, body: Value) -> Result<Value> {
        let response = self.call(api, version, body)?;
        Ok(self.names.normal(&response))
    }

    /// Sends a request and returns the normalised response, or `"NO_REPLY"` on timeout.
    pub(super) fn request_or_silence(&mut self, api: &str, version: i16, body: Value) -> Result<Value> {
        let mut client = self.connect()?;
        let correlation = client.send(api, version, &body)?;
        match self.next_event(&mut client, SILENCE * 2)? {
            Event::Silent => Ok("NO_REPLY".into()),
            Event::Closed => Ok("CONNECTION_CLOSED".into()),
            Event::Frame(frame) => {
                let reply = wire::response(api, version, &frame)?;
                if reply.correlation != correlation {
                    bail!("correlation id {} instead of {correlation}", reply.correlation);
                }
                Ok(self.names.normal(&reply.body))
            }
        }
    }

    /// Sends bytes on a new connection and returns how the server reacts.
    pub(super) fn after(&self, bytes: &[u8]) -> Result<Value> {
        let mut client = self.connect()?;
        client.send_bytes(bytes)?;
        let after = match self.next_event(&mut client, SILENCE)? {
            Event::Frame(_) => "reply",
            Event::Closed => "closed",
            Event::Silent => "open",
        };
        Ok(json!({"after": after, "brokerAlive": self.alive()}))
    }

    /// Whether a new client is served.
    pub(super) fn alive(&self) -> bool {
        let response = self.connect().and_then(|mut c| c.call("ApiVersions", 0, &json!({})));
        response.is_ok()
    }

    /// Creates the case's topic with this short name and returns its full name.
    pub(super) fn create(&mut self, short: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<String> {
        let name = self.name(short);
        let configs: Vec<_> = configs.iter().map(|(k, v)| json!({"name": k, "value": v})).collect();
        let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "configs": configs});
        let reply = self.call("CreateTopics", 7, json!({"topics": [topic], "timeoutMs": 30000}))?;
        let topic = &reply["topics"][0];
        if topic["errorCode"] != 0 {
            bail!("topic {name} was not created: {topic}");
        }
        self.learn_id(&name)?;
        self.wait_for_leader(&name, partitions)?;
        Ok(name)
    }

    /// Waits until the broker leads every partition. Metadata may report the leader slightly earlier.
    pub(super) fn wait_for_leader(&mut self, name: &str, partitions: i32) -> Result<()> {
        ready::leader(self.client()?, name, 0..partitions)
    }

    /// Waits until the topic shows in the metadata with a leader for each partition, and remembers its id.
    pub(super) fn learn_id(&mut self, name: &str) -> Result<String> {
        let has_leaders = |topic: &Value| {
            let partitions = topic["partitions"].as_array().map_or(&[][..], Vec::as_slice);
            topic["errorCode"] == 0 && !partitions.is_empty() && partitions.iter().all(|p| p["errorCode"] == 0)
        };
        let topic = poll("the topic", || self.metadata(name), has_leaders)?;
        let id = topic["topicId"].as_str().context("no topic id")?.to_owned();
        self.names.topics.insert(id.clone(), name.to_owned());
        Ok(id)
    }

    /// The topic's id, known from its creation.
    pub(super) fn id(&self, name: &str) -> Result<String> {
        let found = self.names.topics.iter().find(|(_, n)| *n == name).map(|(id, _)| id.clone());
        found.with_context(|| format!("topic {name} has no known id"))
    }

    /// The topic's entry in a Metadata response, with auto-creation off.
    pub(super) fn metadata(&mut self, name: &str) -> Result<Value> {
        let body = json!({"topics": [{"name": name}], "allowAutoTopicCreation": false});
        Ok(self.call("Metadata", 12, body)?["topics"][0].take())
    }

    /// Deletes a topic and waits until it is gone.
    pub(super) fn delete(&mut self, name: &str) -> Result<()> {
        let reply = self.call("DeleteTopics", 5, json!({"topicNames": [name], "timeoutMs": 30000}))?;
        if reply["responses"][0]["errorCode"] != 0 {
            bail!("topic {name} was not deleted: {reply}");
        }
        self.wait_gone(name)?;
        self.catch_up()
    }

    /// Waits until the whole broker has applied all metadata changes so far. Apache Kafka responds before that, and has
    /// applied them once it leads a topic created later. Milena guarantees it with the response, so there is no wait.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        if self.is_oracle() {
            self.later_topics += 1;
            self.create(&format!("later{}", self.later_topics), 1, &[])?;
        }
        Ok(())
    }

    /// Waits until Metadata reports the topic as unknown.
    pub(super) fn wait_gone(&mut self, name: &str) -> Result<()> {
        poll("the deletion", || self.metadata(name), |topic| topic["errorCode"] == 3).map(drop)
    }

    /// Produces one batch by topic name with acks=all and returns the partition response without its index.
    pub(super) fn produce(&mut self, topic: &str, partition: i32, batch: &[u8]) -> Result<Value> {
        let body = produce_body(topic, partition, -1, batch);
        let mut reply = self.call("Produce", 9, body)?;
        Ok(one_partition(&mut reply["responses"][0]["partitionResponses"][0]))
    }

    /// Produces and expects success.
    pub(super) fn produce_ok(&mut self, topic: &str, partition: i32, batch: &Batch) -> Result<()> {
        let response = self.produce(topic, partition, &batch.build())?;
        if response["errorCode"] != 0 {
            bail!("produce to {topic}-{partition}: {response}");
        }
        Ok(())
    }

    /// Produces batches of three, two and one records: offsets 0 to 5.
    pub(super) fn six(&mut self, topic: &str, partition: i32) -> Result<()> {
        let t0 = self.t0();
        for count in [3, 2, 1] {
            let records = (0..count).map(|i| Record::text(i, i, &format!("k{i}"), "v"));
            self.produce_ok(topic, partition, &Batch::new(t0, records.collect()))?;
        }
        Ok(())
    }

    /// The stored bytes of a partition from its start.
    pub(super) fn stored(&mut self, topic: &str, partition: i32) -> Result<Vec<u8>> {
        let reply = self.call("Fetch", 12, Fetch::new(topic, partition, 0).body())?;
        let records = reply["responses"][0]["partitions"][0]["records"].as_str().unwrap_or_default();
        Ok(STANDARD.decode(records)?)
    }

    /// The stored batches field by field.
    pub(super) fn stored_fields(&mut self, topic: &str, partition: i32, sent: &[u8]) -> Result<Value> {
        let bytes = self.stored(topic, partition)?;
        let fields: Value = Stored::split(&bytes)?.iter().map(|b| b.fields(sent)).collect();
        Ok(self.names.normal(&fields))
    }

    /// Sends ListOffsets v7 for one partition and returns the raw partition response.
    pub(super) fn list_offset(&mut self, topic: &str, partition: i32, timestamp: i64) -> Result<Value> {
        let partitions = json!([{"partitionIndex": partition, "timestamp": timestamp}]);
        let body = json!({"replicaId": -1, "topics": [{"name": topic, "partitions": partitions}]});
        let mut reply = self.call("ListOffsets", 7, body)?;
        Ok(reply["topics"][0]["partitions"][0].take())
    }

    /// The log end offset.
    pub(super) fn end(&mut self, topic: &str, partition: i32) -> Result<i64> {
        let response = self.list_offset(topic, partition, -1)?;
        response["offset"].as_i64().with_context(|| format!("{response}"))
    }

    /// DeleteRecords up to an offset.
    pub(super) fn delete_records(&mut self, topic: &str, partition: i32, before: i64) -> Result<()> {
        let partitions = json!([{"partitionIndex": partition, "offset": before}]);
        let body = json!({"topics": [{"name": topic, "partitions": partitions}], "timeoutMs": 10000});
        let reply = self.call("DeleteRecords", 2, body)?;
        let code = reply["topics"][0]["partitions"][0]["errorCode"].as_i64().unwrap_or(-1);
        if code == 0 { Ok(()) } else { bail!("DeleteRecords: {}", error(code)) }
    }

    /// Waits until the coordinators of the case's groups are available.
    pub(super) fn coordinated(&mut self) -> Result<()> {
        // The empty name is Kafka's default group id.
        let groups = [self.name("g"), self.name("no"), self.name("a"), self.name("b"), String::new()];
        groups.iter().try_for_each(|group| ready::group_coordinator(self.client()?, group))
    }

    /// Waits until the coordinator of a transactional id is available.
    pub(super) fn transactional(&mut self, id: &str) -> Result<()> {
        ready::transaction_coordinator(self.client()?, id)
    }

    /// Ensures that an internal topic exists and its first partition has a leader, as after the first use of a coordinator.
    pub(super) fn internal(&mut self, name: &str) -> Result<()> {
        if self.metadata(name)?["errorCode"] != 0 {
            let topic = json!({"name": name, "numPartitions": 50, "replicationFactor": 1});
            self.call("CreateTopics", 7, json!({"topics": [topic], "timeoutMs": 30000}))?;
        }
        self.learn_id(name)?;
        self.wait_for_leader(name, 1)
    }
}

/// A Produce body of one batch, for versions with topic names.
pub(super) fn produce_body(topic: &str, partition: i32, acks: i16, batch: &[u8]) -> Value {
    Produce::new(topic, partition, batch).set("acks", acks).body()
}

/// A sessionless Fetch body for one topic, with no wait.
pub(super) fn fetch_body(topic: &Value, partitions: &Value) -> Value {
    let mut topic = topic.clone();
    topic["partitions"] = partitions.clone();
    json!({"maxWaitMs": 0, "minBytes": 0, "maxBytes": 1 << 20, "topics": [topic]})
}

/// A Produce partition response without its index.
pub(super) fn one_partition(response: &mut Value) -> Value {
    if let Some(object) = response.as_object_mut() {
        object.shift_remove("index");
    }
    response.take()
}

/// Parses a number in a case id: `neg5` is -5.
pub(super) fn number(text: &str) -> Option<i64> {
    match text.strip_prefix("neg") {
        Some(rest) => rest.parse::<i64>().ok().map(|n| -n),
        None => text.parse().ok(),
    }
}

/// Parses a version in a case id: `v12` is 12.
pub(super) fn version(text: &str) -> Option<i16> {
    text.strip_prefix('v')?.parse().ok()
}
