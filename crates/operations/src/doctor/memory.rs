//! The budget of each broker that has a memory limit. A user who may not read the brokers' configs gets no finding.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use milena_client::{Admin, Target};
use milena_config::alter::Resource;
use milena_config::broker::MemoryBudget;

use super::{Findings, Level};
use crate::{configs, recovery};

pub(super) async fn check(admin: &Admin, brokers: &[i32], findings: &mut Findings) {
    let describe = async |id: i32| {
        let keys = [MemoryBudget::KEY, MemoryBudget::WARNING_KEY];
        let described = configs::describe(admin, Target::Broker(id), Resource::Broker, &[id.to_string()], &keys).await;
        described.unwrap_or_default().into_values().next().unwrap_or_default()
    };

    // Brokers with the same budget share their findings.
    let mut budgets = BTreeMap::<_, Vec<i32>>::new();
    for (&id, mut values) in brokers.iter().zip(join_all(brokers.iter().copied().map(&describe)).await) {
        if let Some(budget) = values.remove(MemoryBudget::KEY) {
            budgets.entry((budget, values.remove(MemoryBudget::WARNING_KEY))).or_default().push(id);
        }
    }

    for ((budget, warning), ids) in budgets {
        let brokers = recovery::brokers(&ids);
        findings.ok("memory", format!("{brokers}: {budget}"));
        if let Some(warning) = warning {
            findings.add(Level::Warning, "memory", format!("{brokers}: {warning}"), MemoryBudget::ADVICE);
        }
    }
}
