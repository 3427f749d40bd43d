//! A stream processor whose tasks have used a new transactional id for each checkpoint: ListTransactions 2.

use std::net::SocketAddr;
use std::thread;

use anyhow::Result;

use super::{coordinator_partition, join};
use crate::admin::Admin;
use crate::messages::{self, Coordinated, api};
use crate::wire::Put;

pub(super) const TASKS: u32 = 100;

fn transactional_id(task: u32, checkpoint: u32) -> String {
    format!("kbench-orders-enrichment-kafka-sink-{task}-{checkpoint}")
}

/// Initializes the ids of all tasks, with a thread for each.
pub(super) fn initialize(bootstrap: SocketAddr, checkpoints: u32) -> Result<()> {
    // The first lookup creates the topic, whose leaders then replace a lookup for each id.
    let mut admin = Admin::connect(bootstrap)?;
    admin.find_coordinator(Coordinated::Transactions(&transactional_id(0, 0)))?;
    let state = admin.find_topic("__transaction_state", None)?;

    let initialize_task = |task| {
        let mut admin = Admin::connect(bootstrap)?;
        for checkpoint in 0..checkpoints {
            let id = transactional_id(task, checkpoint);
            admin.producer_id(state.leaders[coordinator_partition(&id, state.partitions)], Some(&id))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let tasks = Vec::from_iter((0..TASKS).map(|task| scope.spawn(move || initialize_task(task))));
        tasks.into_iter().try_for_each(join)
    })
}

/// Asks each broker for the ids of one task, and returns their number.
pub(super) fn list(admin: &mut Admin, brokers: &[SocketAddr], task: u32) -> Result<usize> {
    let request = messages::frame(api::LIST_TRANSACTIONS, 2, |out| {
        out.compact_len(0); // states
        out.compact_len(0); // producer ids
        out.i64(-1); // duration
        out.compact_str(&format!(".*-kafka-sink-{task}-.*"));
        out.no_tags();
    });

    let mut found = 0;
    for broker in brokers {
        let reply = admin.call_at(*broker, request.clone())?;
        let mut reader = admin.open(&reply)?;
        reader.i32()?; // throttle, ms
        messages::check_code(reader.i16()?, "ListTransactions")?;
        reader.compact_len()?; // unknown states, of which there are none
        found += reader.compact_len()?.unwrap_or(0);
    }
    Ok(found)
}
