//! Names the `*.cut` files of the brokers that a command retires.

use milena_cli::output::{Output, warn};
use milena_client::Admin;
use milena_client::admin::BrokerDescription;
use milena_operations::cut_files::CutFiles;
use serde_json::{Value, json};

/// Prints the files, to stderr unless the output is a table.
pub(super) async fn report(admin: &Admin, brokers: &[BrokerDescription], leaving: &[i32], output: Output) -> CutFiles {
    let files = CutFiles::read(admin, brokers, leaving).await;
    let print = |line: String| if output.is_table() { output.note(&line) } else { warn(&line) };
    for kept in &files.kept {
        print(format!("save these files before you discard the disk; they may be a last copy: {kept}"));
    }
    for id in &files.unknown {
        print(format!("broker {id} can't be asked for *.cut files; check its disks before you discard them"));
    }
    files
}

/// Adds the files to a command's JSON object.
pub(super) fn add_keys(value: &mut Value, files: &CutFiles) {
    let kept = files.kept.iter().map(|it| {
        let name = &it.partition;
        json!({ "topic": &*name.topic, "partition": name.partition, "broker": it.broker, "detail": it.detail })
    });
    value["cut_files"] = kept.collect();
    value["unchecked_brokers"] = json!(files.unknown);
}
