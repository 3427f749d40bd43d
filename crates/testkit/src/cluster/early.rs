//! The steps that Milena takes against a broker before Kafka's timeouts end, as its nodes log them.

use super::Cluster;

/// A step against a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EarlyStep {
    /// A leader takes it out of an ISR because it is silent.
    Silent,
    /// A leader takes it out of an ISR because it is slow.
    Slow,
    /// The controller fences it.
    Fenced,
    /// The controller moves its leaderships.
    Demoted,
}

impl EarlyStep {
    /// All steps.
    pub const ALL: [Self; 4] = [Self::Silent, Self::Slow, Self::Fenced, Self::Demoted];

    fn message(self, broker: i32) -> String {
        match self {
            Self::Silent => format!("Broker {broker} is silent"),
            Self::Slow => format!("Broker {broker} is slow"),
            Self::Fenced => format!("Fencing broker {broker} early"),
            Self::Demoted => format!("Broker {broker} resigns its leaderships"),
        }
    }
}

impl Cluster {
    /// How often the nodes have logged a step against these brokers.
    #[must_use]
    pub fn count_early(&self, step: EarlyStep, brokers: &[i32]) -> usize {
        let logs: String = self.nodes.values().map(crate::server::Server::log).collect();
        brokers.iter().map(|broker| logs.matches(&step.message(*broker)).count()).sum()
    }
}
