//! Which of a broker's policies the active controller enforces. Each node reads its own properties file, so a static key
//! may be missing there.

use crate::policy::Policies;
use crate::{BrokerConfig, Overrides};

/// How the active controller's policies relate to those of a broker.
#[derive(Debug)]
pub enum Enforcement {
    /// They are the same, or the controller is of a release that does not tell.
    Same,
    /// It has other static keys.
    Different {
        /// Its policies.
        policies: Policies,
        /// The static keys that only one of the two has, or with another value. The values are the controller's.
        keys: Vec<(String, Option<String>)>,
    },
    /// It may run Kafka or a release without policies.
    None,
}

impl Enforcement {
    /// `statics` are the controller's keys of policies.
    pub fn new(broker: &BrokerConfig, statics: &Overrides) -> Self {
        if broker.static_policies().eq(statics) {
            return Self::Same;
        }

        let own = broker.statics();
        let others = statics.keys().filter(|key| !own.contains_key(*key));
        let keys = broker.static_policies().map(|(key, _)| key).filter(|key| statics.get(*key) != own.get(*key));
        let policies = Policies::parse(&[statics, &broker.dynamic().default]);
        let keys = keys.chain(others).map(|key| (key.clone(), statics.get(key).cloned()));
        Self::Different { policies, keys: keys.collect() }
    }

    /// Whether the controller applies this rule of a broker's policy to a topic.
    pub(crate) fn has_rule(&self, topic: &str, policy: &str, setting: &str, value: &str) -> bool {
        match self {
            Self::Same => true,
            Self::Different { policies, .. } => {
                policies.of(topic).any(|it| it.name == policy && it.rules.get(setting).is_some_and(|it| it == value))
            }
            Self::None => false,
        }
    }
}
