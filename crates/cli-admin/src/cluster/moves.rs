//! Plans and prints the partition moves of `rebalance` and `decommission`.

use indicatif::HumanBytes;
use milena_cli::output::{Output, Table, counted, warn};
use milena_client::Admin;
use milena_operations::rebalance::{BrokerChange, Goal, MoveError, Moves, PartitionChange};
use serde_json::{Value, json};

/// The most moves in the text table.
const MAX_SHOWN: usize = 20;

/// Describes the cluster and plans for `goal`. Changes nothing.
pub(crate) async fn plan(admin: &Admin, goal: Goal) -> Result<Moves, MoveError> {
    let moves = Moves::read(admin, goal).await?;
    moves.state.visibility.warning().iter().for_each(|warning| warn(warning));
    for id in moves.unavailable() {
        warn(&format!("broker {id} is fenced or cordoned: it keeps its replicas and gets no more"));
    }
    moves.plan(admin).await
}

/// Prints the plan if the output is a table.
pub(crate) fn print(moves: &Moves, output: Output) {
    if !output.is_table() {
        return;
    }
    if !moves.target.is_empty() {
        output.table(&partitions(moves, MAX_SHOWN));
        if moves.target.len() > MAX_SHOWN {
            output.note(&format!("and {} more; -o json lists all", moves.target.len() - MAX_SHOWN));
        }
        output.note("");
    }
    output.table(&brokers(moves));
    if !moves.in_progress.is_empty() {
        let running = counted(moves.in_progress.len() as u64, "reassignment", "reassignments");
        output.note(&format!("{running} in progress, counted as complete"));
    }
    let (replicas, bytes) = moves.total();
    let leaders = counted(moves.elections.len() as u64, "leader", "leaders");
    let replicas = counted(replicas as u64, "replica", "replicas");
    output.note(&format!("{replicas} to copy ({}), {leaders} to change", HumanBytes(bytes.unsigned_abs())));
}

/// The plan as a JSON object.
pub(crate) fn value(moves: &Moves, executed: bool) -> Value {
    let (replicas, bytes) = moves.total();
    json!({
        "executed": executed,
        "replicas_to_copy": replicas,
        "bytes_to_copy": bytes,
        "leaders_to_change": moves.elections.len(),
        "in_progress": moves.in_progress.len(),
        "brokers": brokers(moves).value(),
        "moves": partitions(moves, usize::MAX).value(),
    })
}

fn partitions(moves: &Moves, limit: usize) -> Table {
    let mut table =
        Table::new(["topic", "partition", "replicas", "new_replicas", "bytes"]).with_byte_columns(&["bytes"]);
    for PartitionChange { name, old, new, bytes, .. } in moves.partitions().into_iter().take(limit) {
        table.row([json!(&*name.topic), json!(name.partition), json!(old), json!(new), json!(bytes)]);
    }
    table
}

fn brokers(moves: &Moves) -> Table {
    let columns = ["broker", "rack", "replicas", "new_replicas", "leaders", "new_leaders", "bytes", "new_bytes"];
    let mut table = Table::new(columns).with_byte_columns(&["bytes", "new_bytes"]);
    for BrokerChange { id, rack, old, new } in moves.brokers() {
        let counts = [old.replicas, new.replicas, old.leaders, new.leaders].map(Value::from);
        table.row([&[json!(id), json!(rack)][..], &counts, &[json!(old.bytes), json!(new.bytes)]].concat());
    }
    table
}
