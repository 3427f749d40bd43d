//! The `*.cut` files of brokers that are being retired. They stay on the disks, but nothing reports them afterwards.

use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::BrokerDescription;
use milena_types::Condition;

use crate::recovery::{ReplicaCondition, Reports};

/// A retired broker may be down and not fenced yet.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The files of some brokers.
pub struct CutFiles {
    /// One entry for each directory.
    pub kept: Vec<ReplicaCondition>,
    /// The brokers that could not be asked.
    pub unknown: Vec<i32>,
}

impl CutFiles {
    /// Asks those of the registered `brokers` that are `leaving`.
    pub async fn read(admin: &Admin, brokers: &[BrokerDescription], leaving: &[i32]) -> Self {
        let leaving = brokers.iter().filter(|broker| leaving.contains(&broker.id));
        let ids = |fenced| Vec::from_iter(leaving.clone().filter(|it| it.fenced == fenced).map(|it| it.id));
        let [running, mut unknown] = [false, true].map(ids);
        let Reports { mut conditions, unresponsive, .. } = Reports::read(&admin.within(TIMEOUT), &running).await;
        conditions.retain(|it| it.condition() == Some(Condition::Kept));
        unknown.extend(unresponsive);
        Self { kept: conditions, unknown }
    }
}
