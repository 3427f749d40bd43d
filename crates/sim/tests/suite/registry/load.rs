//! Clients that register, read and delete schemas on all brokers at once, and check each response against the earlier ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use milena_io::{Rng, SimRng};
use milena_sim::{ClientHost, Registry, Simulation};
use serde_json::Value;

use super::{FAST_COMPACTION, body, call, schema, set_configs, try_call};
use crate::topology::Node;
use crate::workload::pause;

/// The subject that all clients add versions to.
const SHARED: &str = "shared";

/// The acknowledged writes. Each schema has a unique name.
#[derive(Default)]
struct History {
    names_by_id: BTreeMap<i64, String>,
    /// Those of [`SHARED`].
    ids_by_version: BTreeMap<i64, i64>,
    deleted_ids: BTreeSet<i64>,
    is_stopping: bool,
}

pub(crate) struct RegistryLoad {
    brokers: &'static [Node],
    history: Rc<RefCell<History>>,
    hosts: Vec<ClientHost<()>>,
}

impl RegistryLoad {
    pub(crate) fn start(sim: &mut Simulation, brokers: &'static [Node]) -> Self {
        call(sim, brokers[0], "PUT /config", r#"{"compatibility":"FULL"}"#);
        set_configs(sim, &FAST_COMPACTION).unwrap();
        let history = Rc::<RefCell<History>>::default();
        let mut hosts = Vec::new();
        for broker in brokers {
            let client = Client { registry: sim.registry(broker), history: Rc::clone(&history) };
            hosts.push(sim.spawn(&format!("schemas-{broker}"), async move |clients| {
                tokio::join!(client.write(broker, clients.fork_rng()), client.read(clients.fork_rng()));
            }));
        }
        Self { brokers, history, hosts }
    }

    /// Waits for progress, and compares every broker's state with the history and with the others.
    pub(crate) fn finish(self, sim: &mut Simulation) {
        let progress = || [self.history.borrow().ids_by_version.len(), self.history.borrow().deleted_ids.len()];
        let [versions, deleted] = progress();
        sim.run_until("schemas are registered and deleted", |_| progress()[0] > versions && progress()[1] > deleted);
        self.history.borrow_mut().is_stopping = true;
        self.hosts.into_iter().for_each(|host| sim.join(host));
        let all = call(sim, self.brokers[0], "GET /schemas?deleted=true", "");
        for broker in self.brokers {
            assert_eq!(call(sim, broker, "GET /schemas?deleted=true", ""), all, "the state of {broker} differs");
        }
        let mut history = self.history.take();
        for entry in all.as_array().unwrap() {
            let id = entry["id"].as_i64().unwrap();
            assert!(!history.deleted_ids.contains(&id), "a deleted id has returned: {entry}");
            assert!(history.names_by_id.get(&id).is_none_or(|name| entry["schema"] == schema(name)), "{entry}");
            history.ids_by_version.retain(|version, known| *known != id || entry["version"] != *version);
        }
        assert_eq!(history.ids_by_version, BTreeMap::new(), "versions are lost");
    }
}

struct Client {
    registry: Registry,
    history: Rc<RefCell<History>>,
}

impl Client {
    /// `None` after a failure of the node or the cluster.
    async fn call(&self, request: &str, body: &str) -> Option<Value> {
        try_call(&self.registry, request, body).await.filter(|it| it["error_code"].as_i64() < Some(50000))
    }

    async fn write(&self, broker: &str, mut rng: SimRng) {
        for number in (0..).take_while(|_| !self.history.borrow().is_stopping) {
            let name = format!("{broker}-{number}");
            if rng.below(3) == 0 {
                self.register_and_delete(&name).await;
            } else if let Some((id, version)) = self.register(SHARED, &name).await {
                let earlier = self.history.borrow_mut().ids_by_version.insert(version, id);
                assert_eq!(earlier, None, "version {version} was given out twice");
            }
            // Bursts make the nodes compete.
            let max_ms = if rng.below(4) == 0 { 3000 } else { 5 };
            pause(&mut rng, max_ms).await;
        }
    }

    async fn register(&self, subject: &str, name: &str) -> Option<(i64, i64)> {
        let response = self.call(&format!("POST /subjects/{subject}/versions"), &body(name)).await?;
        let id = response["id"].as_i64().unwrap_or_else(|| panic!("{response}"));
        let earlier = self.history.borrow_mut().names_by_id.insert(id, name.to_owned());
        assert_eq!(earlier, None, "id {id} also names {name}");
        Some((id, response["version"].as_i64().unwrap()))
    }

    async fn register_and_delete(&self, name: &str) -> Option<()> {
        let (id, _) = self.register(name, name).await?;
        self.call(&format!("DELETE /subjects/{name}"), "").await?;
        self.call(&format!("DELETE /subjects/{name}?permanent=true"), "").await?;
        self.history.borrow_mut().deleted_ids.insert(id);
        Some(())
    }

    async fn read(&self, mut rng: SimRng) {
        while !self.history.borrow().is_stopping {
            let acknowledged = self.history.borrow().ids_by_version.keys().next_back().copied();
            if let Some(latest) = self.call(&format!("GET /subjects/{SHARED}/versions/latest"), "").await {
                assert!(
                    latest["version"].as_i64() >= acknowledged,
                    "a read after version {acknowledged:?} got {latest}"
                );
            }
            pause(&mut rng, 400).await;
        }
    }
}
