//! Which of a group's configs follow the source.
//!
//! The mirror stores the values that it has last copied. A config that still has that value, or that was never set, follows
//! the source. Any other was set here, and stays. So a group that has moved here keeps what its operator sets, and two
//! clusters that mirror each other do not undo a change. The rejoin of a topic that has taken writes gives up the local
//! values, as it does the local records.
//!
//! | source | last copied | here | result |
//! |---|---|---|---|
//! | 2 | 1 | 1 | 2 |
//! | none | 1 | 1 | removed |
//! | 2 | 1 | 3 | 3, and 2 after a rejoin |
//! | none | none | 3 | 3, and removed after a rejoin if the source has the group |

use std::collections::{BTreeMap, BTreeSet};

use super::key;
use crate::Overrides;

/// What a mirror has stored about the configs of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiedGroup {
    /// The source's values when this cluster last had the same.
    pub values: Overrides,
    /// Whether a topic has rejoined since.
    pub has_rejoined: bool,
}

/// The changes that bring a group up to date. `None` removes a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupUpdate {
    /// Of the group's configs.
    pub configs: BTreeMap<String, Option<String>>,
    /// Of the mirror's settings.
    pub settings: BTreeMap<String, Option<String>>,
    /// The configs that were set or removed here, and differ from the source's.
    pub kept: Vec<String>,
}

impl CopiedGroup {
    /// The setting that says that a topic has rejoined.
    pub fn rejoined_key(group: &str) -> String {
        format!("{}{group}", key::REJOINED_GROUP)
    }

    /// Compares the overrides of a group in both clusters. `is_listed`: the source has the group itself.
    pub fn update(&self, group: &str, source: &Overrides, local: &Overrides, is_listed: bool) -> GroupUpdate {
        let mut update = GroupUpdate::default();
        if self.has_rejoined {
            update.settings.insert(Self::rejoined_key(group), None);
        }

        // A group of which the source knows nothing is this cluster's own.
        let is_shared = is_listed || !source.is_empty() || !self.values.is_empty();
        if !is_shared {
            return update;
        }

        for name in source.keys().chain(local.keys()).chain(self.values.keys()).collect::<BTreeSet<_>>() {
            let [wanted, current, copied] = [source, local, &self.values].map(|values| values.get(name));
            if current != wanted && current != copied && !self.has_rejoined {
                update.kept.push(name.clone());
                continue;
            }
            if current != wanted {
                update.configs.insert(name.clone(), wanted.cloned());
            }
            if copied != wanted {
                update.settings.insert(format!("{}{name}:{group}", key::GROUP_CONFIG), wanted.cloned());
            }
        }
        update
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::Mirror;

    /// The value here after an update, and whether it is reported as kept. A dash stands for none.
    fn updated(values: &str, has_rejoined: bool, is_listed: bool) -> (char, bool) {
        let overrides = |at| {
            Overrides::from_iter([("k".into(), values[at..=at].into())].into_iter().filter(|_| &values[at..=at] != "-"))
        };
        let [source, copied, mut local] = [0, 1, 2].map(overrides);
        let update = CopiedGroup { values: copied, has_rejoined }.update("g", &source, &local, is_listed);

        if let Some(value) = update.configs.get("k") {
            local = value.iter().map(|value| ("k".to_owned(), value.clone())).collect();
        }
        (local.get("k").map_or('-', |value| value.chars().next().unwrap()), !update.kept.is_empty())
    }

    #[test]
    fn a_config_follows_the_source_unless_it_was_changed_here_since_the_last_rejoin() {
        // The source's value, the last copied one and the local one; the result without and with a rejoin.
        let cases = [
            ("1--", ('1', false), '1'),
            ("211", ('2', false), '2'),
            ("-11", ('-', false), '-'),
            ("2-2", ('2', false), '2'),
            ("213", ('3', true), '2'),
            ("2-3", ('3', true), '2'),
            ("11-", ('-', true), '1'),
            ("--3", ('3', true), '-'),
        ];
        for (values, expected, rejoined) in cases {
            assert_eq!(updated(values, false, true), expected, "{values}");
            assert_eq!(updated(values, true, true), (rejoined, false), "{values}");
        }
    }

    #[test]
    fn a_group_that_the_source_does_not_know_loses_only_copied_values() {
        assert_eq!(updated("--3", true, false), ('3', false));
        assert_eq!(updated("-11", false, false), ('-', false));

        // The source may get a group of that name long after the rejoin.
        let rejoined = CopiedGroup { has_rejoined: true, ..CopiedGroup::default() };
        let update = rejoined.update("g", &Overrides::new(), &Overrides::new(), false);
        assert_eq!(update.settings, [(CopiedGroup::rejoined_key("g"), None)].into());
    }

    #[test]
    fn the_settings_of_an_update_are_read_back() {
        let source = Overrides::from([("a.b".to_owned(), "1".to_owned())]);
        let mut mirror = Mirror::default();
        for (setting, value) in CopiedGroup::default().update("g:1.x", &source, &Overrides::new(), false).settings {
            mirror.set(&setting, &value.unwrap()).unwrap();
        }
        assert_eq!(mirror.copied_groups["g:1.x"].values, source);
    }
}
