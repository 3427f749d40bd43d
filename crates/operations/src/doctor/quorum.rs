//! Checks the lag of the voters, and whether the cluster stays available without a node.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::QuorumDescription;
use milena_client::{Admin, Error};

use super::cluster::visibility;
use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::{
    ClusterState, GRANT_DESCRIBE, GRANT_TOPICS, NEEDS_DESCRIBE, is_caught_up, is_denied, min_isrs,
};
use crate::recovery::Reports;

/// Reports the voters that do not keep up with the leader.
pub(super) fn lag(quorum: &QuorumDescription, findings: &mut Findings) {
    let lagging: Vec<_> = quorum.voters.iter().filter(|voter| !is_caught_up(quorum, voter)).collect();
    let voters = quorum.voters.len();
    let spare = (voters - lagging.len()).saturating_sub(voters / 2 + 1);
    if voters > 1 && lagging.is_empty() {
        findings.ok("quorum", format!("{voters} voters, all caught up; {spare} can fail"));
    }
    for voter in lagging {
        let mut running = quorum.observers.iter().filter(|it| it.id == voter.id && is_caught_up(quorum, it));
        if running.any(|observer| observer.directory_id != voter.directory_id) {
            let message = format!("node {} runs with a new metadata directory, and does not vote", voter.id);
            let advice = format!(
                "Restart it with controller.quorum.auto.join.enable=true. Or run `milena kafka-metadata-quorum \
                 --bootstrap-server … remove-controller -i {} -d {}`, and then on that node `milena kafka-metadata-quorum \
                 --bootstrap-server … --command-config server.properties add-controller`. Of the other voters, {spare} can fail.",
                voter.id, voter.directory_id
            );
            findings.add(Level::Warning, "quorum", message, advice);
            continue;
        }
        let behind = quorum.high_watermark.saturating_sub(voter.log_end_offset).max(0).unsigned_abs();
        let state = match voter.log_end_offset {
            ..0 => "it has not fetched from this leader".to_owned(),
            _ if behind == 1 => "1 record behind".to_owned(),
            _ => format!("{behind} records behind"),
        };
        let advice = format!("Start it, or check its disk and network. Of the other voters, {spare} can fail.");
        findings.add(Level::Warning, "quorum", format!("voter {} is down or lagging: {state}", voter.id), advice);
    }
}

/// Reports an error for everything that would become unavailable if `node` stopped now. A replica does not count if
/// its broker takes longer than `timeout` to respond.
pub async fn can_stop(
    admin: &Admin,
    state: &ClusterState,
    node: i32,
    timeout: Duration,
    findings: &mut Findings,
) -> Result<(), Error> {
    if is_denied(&state.quorum) {
        findings.add(Level::Error, "permissions", NEEDS_DESCRIBE, GRANT_DESCRIBE);
        return Ok(());
    }
    match state.visibility.check() {
        Err(hidden) => {
            findings.add(Level::Error, "permissions", format!("{hidden}; they may depend on node {node}"), GRANT_TOPICS)
        }
        Ok(()) => visibility(&state.visibility, findings),
    }

    let min_isrs = min_isrs(admin, &state.topics).await?;
    let others: Vec<i32> = state.active_brokers().into_iter().filter(|&id| id != node).collect();
    let reports = Reports::read(&admin.within(timeout), &others).await;
    if !reports.unresponsive.is_empty() {
        let message = format!("not responding: {}", abbreviate(&reports.unresponsive));
        findings.add(Level::Warning, "brokers", message, "They count neither as voters nor as in sync.");
    }
    let voters = state.voters().len();
    let left = state.healthy_voters().iter().filter(|id| **id != node && !reports.unresponsive.contains(id)).count();
    if let Err(error) = &state.quorum {
        let advice = "Without an active controller, the node's partitions get no new leaders.";
        findings.add(Level::Error, "quorum", format!("cannot be described: {error}"), advice);
    } else {
        let message = format!("voters that are caught up without node {node}: {left} of {voters}");
        if left > voters / 2 {
            findings.ok("quorum", message);
        } else {
            findings.add(Level::Error, "quorum", message, "The quorum needs a majority. Start or add voters first.");
        }
    }
    partitions_without(state, &reports, &min_isrs, node, findings);
    if findings.count(Level::Error) == 0 {
        findings.ok("stop", format!("node {node} is safe to stop now"));
    }
    Ok(())
}

fn partitions_without(
    state: &ClusterState,
    reports: &Reports,
    min_isrs: &BTreeMap<String, usize>,
    node: i32,
    findings: &mut Findings,
) {
    let (mut offline, mut read_only) = (Vec::new(), Vec::new());
    let is_sound = reports.soundness();
    for (name, partition) in state.partitions().filter(|(_, partition)| partition.in_sync.contains(&node)) {
        let min_isr = min_isrs.get(&*name.topic).map_or(1, |&min_isr| min_isr.min(partition.replicas.len()));
        match partition.in_sync.iter().filter(|&&id| id != node && is_sound(&name, id)).count() {
            0 => offline.push(name),
            left if left < min_isr => read_only.push(name),
            _ => {}
        }
    }
    let has_last_copy = reports.last_copy();
    let waiting = state.partitions().filter(|(name, partition)| {
        let is_awaited = reports.elections.get(name).is_some_and(|election| election.awaited.contains(&node));
        !partition.in_sync.contains(&node) && (is_awaited || has_last_copy(name, partition, &[node]))
    });
    let waiting = abbreviate(waiting.map(|(name, _)| name));
    if !waiting.is_empty() {
        let message = format!("node {node} may have the only intact copy of records in {waiting}");
        let advice = "Start it, and keep it running until these partitions have a leader and are repaired.";
        findings.add(Level::Error, "partitions", message, advice);
    } else if offline.is_empty() && read_only.is_empty() {
        let which = if state.visibility.check().is_ok() { "none" } else { "none that this login may describe" };
        findings.ok("partitions", format!("{which} depends on node {node}"));
    }
    let advice = "Wait until their other replicas are in sync, or add some with `milena cluster rebalance -r 3`.";
    for (names, effect) in [(offline, "go offline"), (read_only, "fall below min.insync.replicas")] {
        if !names.is_empty() {
            let message = format!("{} would {effect}: {}", names.len(), abbreviate(names));
            findings.add(Level::Error, "partitions", message, advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, reports, topic};

    fn messages(findings: &Findings) -> Vec<&str> {
        findings.all.iter().map(|finding| &*finding.message).collect()
    }

    #[test]
    fn a_damaged_replica_in_the_isr_does_not_let_the_other_one_stop() {
        let state = ClusterState { topics: vec![topic("t", Some(1), &[1, 2])], ..cluster(&[0]) };
        let mut findings = Findings::default();
        for kind in ["damaged", "lost"] {
            partitions_without(&state, &reports(kind), &BTreeMap::new(), 1, &mut findings);
        }
        assert_eq!(messages(&findings), ["1 would go offline: t-0", "none depends on node 1"]);
    }

    #[test]
    fn a_repair_or_an_election_depends_on_a_node_outside_the_isr() {
        let state = ClusterState { topics: vec![topic("t", Some(2), &[2])], ..cluster(&[0]) };
        let mut election = Reports::default();
        election.elections.entry(milena_client::TopicPartition::new("t", 0)).or_default().awaited.insert(1);
        let mut findings = Findings::default();
        for reports in [reports("damaged"), reports("incomplete"), election, reports("lost")] {
            partitions_without(&state, &reports, &BTreeMap::new(), 1, &mut findings);
        }
        let needed = "node 1 may have the only intact copy of records in t-0";
        assert_eq!(messages(&findings), [needed, needed, needed, "none depends on node 1"]);
    }

    #[test]
    fn a_lagging_voter_is_reported_with_its_lag() {
        let mut findings = Findings::default();
        lag(&cluster(&[0, 400, 0]).quorum.unwrap(), &mut findings);
        lag(&cluster(&[0, 400, 9000]).quorum.unwrap(), &mut findings);
        let expected = ["3 voters, all caught up; 1 can fail", "voter 3 is down or lagging: 9 records behind"];
        assert_eq!(messages(&findings), expected);
    }

    #[test]
    fn a_partition_depends_on_a_node_that_its_isr_cannot_spare() {
        let isrs = [("last", &[1][..]), ("strict", &[1, 2]), ("spare", &[1, 2]), ("elsewhere", &[2])];
        let topics = isrs.map(|(name, isr)| topic(name, Some(isr[0]), isr)).into();
        let mut findings = Findings::default();
        partitions_without(
            &ClusterState { topics, ..cluster(&[0]) },
            &Reports::default(),
            &[("strict".into(), 2)].into(),
            1,
            &mut findings,
        );
        assert_eq!(
            messages(&findings),
            ["1 would go offline: last-0", "1 would fall below min.insync.replicas: strict-0"]
        );
    }
}
