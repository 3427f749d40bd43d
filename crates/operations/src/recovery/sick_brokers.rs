//! The brokers that leaders keep out of their ISRs for being silent or slow.

use std::collections::BTreeSet;
use std::fmt;

use milena_protocol::messages::describe_log_dirs_response as wire;

use super::brokers;

/// The reports of all leaders on one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SickBroker {
    /// The broker's id.
    pub id: i32,
    /// `silent` or `slow`, or a word of a newer broker.
    pub symptom: String,
    /// The leaders that keep it out.
    pub leaders: BTreeSet<i32>,
    /// For how long it must still fetch promptly until all let it return.
    pub returns_in_ms: u32,
}

impl SickBroker {
    pub(crate) fn add(&mut self, leader: i32, report: &wire::SickBroker<'_>) {
        self.id = report.broker_id;
        if self.symptom != "silent" {
            self.symptom = report.symptom.to_string();
        }
        self.leaders.insert(leader);
        self.returns_in_ms = self.returns_in_ms.max(report.returns_in_ms.try_into().unwrap_or(0));
    }
}

impl fmt::Display for SickBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, symptom, leaders, returns_in_ms } = self;
        write!(f, "broker {id} is {symptom}: partitions led by {} have one copy less", brokers(leaders))?;
        write!(f, " until it has fetched promptly for {} s", returns_in_ms.div_ceil(1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_symptom_and_the_longest_wait_are_shown() {
        let mut sick = SickBroker::default();
        for (leader, symptom, returns_in_ms) in [(4, "slow", -1), (1, "silent", 9001), (3, "slow", 5)] {
            sick.add(leader, &wire::SickBroker { broker_id: 2, symptom: symptom.into(), returns_in_ms });
        }
        let line = "broker 2 is silent: partitions led by brokers 1, 3, 4 have one copy less until it has fetched promptly for 10 s";
        assert_eq!(sick.to_string(), line);
    }
}
