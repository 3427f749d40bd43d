//! Points to the schema flags when `consume` prints the raw bytes of a record that names a schema of the registry.

use std::sync::mpsc::{self, Receiver};

use milena_acl::Operation;
use milena_client::ConsumerRecord;
use milena_schema::{Frame, Part, SchemaId};

use crate::connect::{Connection, REGISTRY_KEY};
use crate::failure::rights::granted_on_cluster;
use crate::output::{escape, print_error};
use crate::{probe, registry};

/// The records that are checked. A topic has schemas from its start, and the other records cost nothing.
const MAX_RECORDS: usize = 1000;

pub(super) struct SchemaHint {
    connection: Connection,
    /// The parts that are printed undecoded, and have named no schema so far.
    parts: Vec<Part>,
    records: usize,
    /// Each is disconnected when its lookup ends.
    lookups: Vec<Receiver<()>>,
}

impl SchemaHint {
    pub(super) fn new(connection: &Connection, parts: Vec<Part>) -> Self {
        Self { connection: connection.without_warnings(), parts, records: 0, lookups: Vec::new() }
    }

    /// Looks up the first schema of the keys and of the values on a thread, so that no record waits for it.
    pub(super) fn check(&mut self, topic: &str, record: &ConsumerRecord<'_>) {
        if self.records == MAX_RECORDS {
            return;
        }
        self.records += 1;

        self.parts.retain(|&part| {
            let bytes = if part == Part::Key { record.key } else { record.value };
            let header = part.find_header(record.headers.iter().map(|header| (header.key, header.value)));
            let Some(Ok(Some(Frame { id, .. }))) = bytes.map(|bytes| Frame::parse(bytes, header)) else { return true };

            let connection = self.connection.clone();
            let topic = topic.to_owned();
            let (running, lookup) = mpsc::channel();
            std::thread::spawn(move || {
                if let Some(hint) = hint(&connection, &topic, part, id) {
                    print_error(&format!("milena: {}\n", escape(&hint)));
                }
                drop(running);
            });
            self.lookups.push(lookup);
            false
        });
    }

    /// Waits briefly for the lookups.
    pub(super) fn finish(&self) {
        for lookup in &self.lookups {
            let _ = lookup.recv_timeout(probe::TIMEOUT);
        }
    }
}

/// Any binary value can begin like a schema's id, so the hint is sure only if the registry has the schema.
fn hint(connection: &Connection, topic: &str, part: Part, id: SchemaId) -> Option<String> {
    let name = part.name();
    // The registry's address is among the brokers' configs.
    let granted = || probe::run(|client| Box::pin(granted_on_cluster(client)));
    let lacks_right = |granted: i32| granted & (1 << Operation::DescribeConfigs as i8) == 0;
    if connection.property(REGISTRY_KEY).is_none() && granted().is_some_and(lacks_right) {
        return Some(format!(
            "the {name}s of {topic} may be encoded with a schema of a registry (id {id}); to print them as JSON, add \
             --{name}-schema registry --schema-registry URL"
        ));
    }

    registry::client(connection).ok()?.by_id(id, &part.subject(topic)).ok()?;
    Some(format!(
        "the {name}s of {topic} are encoded with a schema of the registry (id {id}); to print them as JSON, add \
         --{name}-schema registry"
    ))
}
