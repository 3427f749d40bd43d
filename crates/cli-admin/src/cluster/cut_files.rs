//! Names the `*.cut` files of the brokers that a command retires.

use milena_cli::output::Output;
use milena_client::Admin;
use milena_client::admin::BrokerDescription;
use milena_operations::cut_files::CutFiles;
use milena_operations::recovery::ReplicaCondition;
use serde_json::{Value, json};

/// Prints the files if the output is a table, and returns them for the key `cut_files`.
pub(super) async fn report(admin: &Admin, brokers: &[BrokerDescription], leaving: &[i32], output: Output) -> Value {
    let CutFiles { kept, unknown } = CutFiles::read(admin, brokers, leaving).await;
    for files in &kept {
        output.note(&format!("save these files before you discard the disk; they may be a last copy: {files}"));
    }
    for id in unknown {
        output.note(&format!("broker {id} can't be asked for *.cut files; check its disks before you discard them"));
    }
    let value = |it: &ReplicaCondition| {
        let name = &it.partition;
        json!({ "topic": &*name.topic, "partition": name.partition, "broker": it.broker, "detail": it.detail })
    };
    kept.iter().map(value).collect()
}
