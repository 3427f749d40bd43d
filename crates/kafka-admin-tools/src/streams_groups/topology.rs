//! `--describe --topology` (KIP-1331), in the layout of `Topology.describe()` in Kafka Streams.

use std::collections::BTreeSet;

use milena_cli::output::{escape, print};
use milena_client::{Admin, CoordinatorKind, Target, check};
use milena_kafka_tools::ToolError;
use milena_kafka_tools::jopt_simple::Options;
use milena_protocol::messages::StreamsGroupDescribeRequest;
use milena_protocol::messages::streams_group_describe_response::{
    TopologyDescription, TopologyDescriptionNode as Node,
};
use milena_protocol::{ErrorCode, Str};

use crate::group_tools::{self, print_failure};

const STATUS_ERROR: i8 = 2;
const SOURCE: i8 = 1;
const SINK: i8 = 3;

/// Runs the action. It fails if any group has no description.
pub(crate) async fn run(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let mut outcome = Ok(());
    for id in group_tools::selected(admin, options, super::KIND).await? {
        let group_ids = vec![id.as_str().into()];
        let request =
            StreamsGroupDescribeRequest { group_ids, include_topology_description: true, ..Default::default() };
        let call = admin.client().call(Target::Coordinator(CoordinatorKind::Group, &id), &request).versions(1..);
        let read = call.read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            Ok(group.topology_description.as_ref().map(format).ok_or(group.topology_description_status))
        });
        let described = read.await?;
        match &described {
            Ok(text) => print(text),
            Err(STATUS_ERROR) => print_failure(&format!(
                "The broker failed to fetch the topology description for streams group '{id}'. See the broker logs for details."
            )),
            Err(_) => print_failure(&format!("No topology description is stored for streams group '{id}'.")),
        }
        if described.is_err() {
            outcome = Err(ToolError::Failed(String::new()));
        }
    }
    outcome
}

fn format(topology: &TopologyDescription<'_>) -> String {
    let mut text = "Topologies:\n".to_owned();
    for part in &topology.subtopologies {
        text += &subtopology(&escape(&part.subtopology_id), &Vec::from_iter(&part.nodes));
    }
    for (id, store) in (topology.subtopologies.len()..).zip(&topology.global_stores) {
        let title = format!("{id} for global store (will not generate tasks)");
        text += &subtopology(&title, &[&store.source, &store.processor]);
    }
    text + "\n"
}

fn subtopology(title: &str, nodes: &[&Node<'_>]) -> String {
    let mut text = format!("   Sub-topology: {title}\n");
    for node in nodes {
        let edges = |arrow: &str, names: &[Str<'_>]| {
            format!("      {arrow} {}\n", if names.is_empty() { "none".to_owned() } else { sorted(names) })
        };
        let predecessors = nodes.iter().filter(|other| other.successors.contains(&node.name));
        let inputs = edges("<--", &predecessors.map(|other| other.name.clone()).collect::<Vec<_>>());
        let (name, outputs) = (escape(&node.name), edges("-->", &node.successors));
        text += &match node.node_type {
            SOURCE => format!("    Source: {name} (topics: [{}])\n{outputs}", sorted(&node.source_topics)),
            SINK => {
                format!("    Sink: {name} (topic: {})\n{inputs}", escape(node.sink_topic.as_deref().unwrap_or("null")))
            }
            _ => format!("    Processor: {name} (stores: [{}])\n{outputs}{inputs}", sorted(&node.stores)),
        };
    }
    text + "\n"
}

fn sorted(names: &[Str<'_>]) -> String {
    let names = names.iter().map(|name| escape(name).into_owned()).collect::<BTreeSet<_>>();
    Vec::from_iter(names).join(", ")
}
