//! Names the state that the source had and that no backup carries, by the [table of a cluster's state](TABLE).

use std::collections::BTreeSet;

use milena_operations::enumerate;
use milena_operations::inventory::{Kind, TABLE};
use milena_remote::backup::Backup;

use super::bucket::Bucket;

/// What a backup tells of a kind of state.
enum Presence<'b> {
    Names(Vec<&'b String>),
    /// The cluster had some, and the backup has no names.
    Unnamed,
    /// There is no backup, or it is one of an earlier release.
    Unknown,
}

/// One line for each kind that `source` or the newest backup of its cluster has.
pub(crate) fn lines(source: Option<&Backup>, bucket: &Bucket) -> Vec<String> {
    let newest = source.and_then(|source| bucket.others.get(&source.incarnation));
    let mut lines = Vec::new();
    let mut unknown = Vec::new();
    for row in TABLE {
        let Some(remedy) = row.restore.remedy() else { continue };
        match [source, newest].map(|backup| presence(row.kind, backup)) {
            [Presence::Unnamed, _] | [_, Presence::Unnamed] => lines.push(format!("{}; {remedy}", row.name)),
            [Presence::Names(older), Presence::Names(newer)] => {
                let names = older.into_iter().chain(newer).collect::<BTreeSet<_>>();
                if !names.is_empty() {
                    lines.push(format!("{}: {}; {remedy}", row.name, enumerate(names)));
                }
            }
            [Presence::Unknown, _] | [_, Presence::Unknown] => unknown.push(row.name),
        }
    }

    if !unknown.is_empty() {
        lines.push(format!("if the old cluster had any: {}", enumerate(unknown)));
    }
    lines
}

fn presence(kind: Kind, backup: Option<&Backup>) -> Presence<'_> {
    let Some(backup) = backup else { return Presence::Unknown };
    let names = match (kind, &backup.left_behind) {
        (Kind::Users, _) => &backup.users,
        (Kind::Policies, Some(state)) => &state.policies,
        (Kind::DelegationTokens, Some(state)) => &state.token_owners,
        (Kind::BrokerConfigs, Some(state)) => &state.broker_configs,
        (Kind::ClientMetrics, Some(state)) => &state.client_metrics,
        (Kind::Mirrors, Some(state)) => &state.mirrors,
        (Kind::TransactionalIds, Some(state)) if state.has_transactions => return Presence::Unnamed,
        (Kind::TransactionalIds, Some(_)) => return Presence::Names(Vec::new()),
        _ => return Presence::Unknown,
    };
    Presence::Names(names.iter().collect())
}

#[cfg(test)]
mod tests {
    use milena_remote::backup::LeftBehind;

    use super::*;

    #[test]
    fn a_backup_tells_of_each_kind_of_state_that_it_does_not_carry() {
        let backup = Backup { left_behind: Some(LeftBehind::default()), ..Backup::default() };
        let named = Vec::from_iter(TABLE.iter().filter(|row| row.restore.remedy().is_some()));
        assert!(!named.is_empty());
        for row in named {
            assert!(!matches!(presence(row.kind, Some(&backup)), Presence::Unknown), "{}", row.name);
        }
    }
}
