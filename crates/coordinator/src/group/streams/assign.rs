//! The `sticky` assignor. Active tasks are spread evenly over the members. Within that balance, a task stays
//! where it is, or else goes where its state is most recent. Each standby of a stateful task is in a process of
//! its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::member::{Role, Task, Tasks};
use crate::group::balance::Loads;

pub(super) const NAME: &str = "sticky";

/// A member as the assignor sees it.
pub(super) struct Assignee<'m> {
    pub(super) id: &'m str,
    pub(super) process: &'m str,
    pub(super) assigned: &'m Tasks,
    /// The changelog offsets of the member's local state.
    pub(super) offsets: Option<&'m BTreeMap<Task, i64>>,
}

/// A member that has state of a task. The best one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// State that is only on disk ranks like a warm-up task.
    role: Role,
    offset: Reverse<i64>,
    member: usize,
}

struct Placement {
    task: Task,
    /// The active task and its standbys.
    copies: usize,
    candidates: Vec<Candidate>,
    /// The members that get the task. The first is the active one.
    holders: Vec<usize>,
}

/// The members' loads, also by process. A search for a member outside some processes then skips each in one step.
struct ProcessLoads<'m> {
    overall: Loads,
    /// The process and the number of tasks of each member.
    members: Vec<(&'m str, usize)>,
    /// Pairs of count and member index, by process.
    threads: BTreeMap<&'m str, BTreeSet<(usize, usize)>>,
    /// The first pair of each process.
    least_loaded: BTreeSet<(usize, usize)>,
}

impl<'m> ProcessLoads<'m> {
    fn new(members: &[Assignee<'m>], total: usize) -> Self {
        let mut threads = BTreeMap::<_, BTreeSet<_>>::new();
        for (at, member) in members.iter().enumerate() {
            threads.entry(member.process).or_default().insert((0, at));
        }

        Self {
            overall: Loads::new(members.len(), total),
            members: members.iter().map(|member| (member.process, 0)).collect(),
            least_loaded: threads.values().filter_map(BTreeSet::first).copied().collect(),
            threads,
        }
    }

    fn add(&mut self, member: usize) {
        self.overall.add(member);

        let (process, count) = &mut self.members[member];
        let threads = self.threads.get_mut(process).expect("each member's process is known");
        threads.remove(&(*count, member));
        threads.insert((*count + 1, member));
        if self.least_loaded.remove(&(*count, member)) {
            self.least_loaded.extend(threads.first());
        }
        *count += 1;
    }

    /// The least loaded member of each process, from the least loaded one. The lower index wins a tie.
    fn ascending(&self) -> impl Iterator<Item = usize> {
        self.least_loaded.iter().map(|(_, member)| *member)
    }
}

/// Returns the target assignments by member id. `tasks` has the number of standbys that each task should get.
pub(super) fn assign<'m>(
    mut members: Vec<Assignee<'m>>,
    tasks: impl Iterator<Item = (Task, usize)>,
) -> BTreeMap<&'m str, Tasks> {
    // Processes alternate, so that few tasks are spread over processes before they are spread over threads.
    // A member's rank is its position among the threads of its process.
    let mut threads = BTreeMap::<&str, usize>::new();
    let mut rank = |process| *threads.entry(process).and_modify(|count| *count += 1).or_default();
    let ranks = members.iter().map(|member| (member.id, rank(member.process))).collect::<BTreeMap<_, _>>();
    members.sort_by_key(|member| (ranks[member.id], member.process));

    // No process gets two copies of a task, so the number of processes limits the standbys.
    let mut candidates = candidates(&members);
    let placements = tasks.map(|(task, standbys)| Placement {
        copies: threads.len().min(standbys.saturating_add(1)),
        candidates: candidates.remove(&task).unwrap_or_default(),
        holders: Vec::new(),
        task,
    });
    let mut placements: Vec<_> = placements.collect();

    // The active tasks are balanced on their own first. The standbys then even out the total load.
    let mut loads = ProcessLoads::new(&members, placements.len());
    place(&mut placements, 1, &members, &mut loads);
    loads.overall.set_total(placements.iter().map(|placement| placement.copies).sum());
    place(&mut placements, usize::MAX, &members, &mut loads);

    let mut targets = vec![Tasks::new(); members.len()];
    for Placement { task, holders, .. } in placements {
        for (at, member) in holders.into_iter().enumerate() {
            targets[member].insert(task.clone(), if at == 0 { Role::Active } else { Role::Standby });
        }
    }
    members.iter().map(|member| member.id).zip(targets).collect()
}

/// For each task, the members that have its state, the best one first.
fn candidates<'m>(members: &[Assignee<'m>]) -> BTreeMap<&'m Task, Vec<Candidate>> {
    let mut candidates = BTreeMap::<_, Vec<_>>::new();
    for (member, &Assignee { assigned, offsets, .. }) in members.iter().enumerate() {
        let on_disk = offsets.into_iter().flatten().map(|(task, _)| (task, &Role::Warmup));
        for (task, &role) in assigned.iter().chain(on_disk) {
            let offset = Reverse(offsets.and_then(|offsets| offsets.get(task)).copied().unwrap_or(0));
            candidates.entry(task).or_default().push(Candidate { role, offset, member });
        }
    }

    for of_task in candidates.values_mut() {
        of_task.sort();
    }
    candidates
}

/// Gives each task its holders, up to `max_copies`.
fn place(placements: &mut [Placement], max_copies: usize, members: &[Assignee<'_>], loads: &mut ProcessLoads<'_>) {
    let is_apart =
        |holders: &[usize], member: usize| holders.iter().all(|it| members[*it].process != members[member].process);

    // In this order an overloaded member loses some tasks of each subtopology, instead of all tasks of one.
    placements.sort_by_key(|placement| placement.task.partition);
    // Members keep their active tasks before any task goes to a member that has only its state.
    for is_owner in [true, false] {
        for Placement { copies, candidates, holders, .. } in placements.iter_mut() {
            for &Candidate { member, .. } in candidates.iter().filter(|it| (it.role == Role::Active) == is_owner) {
                if holders.len() < max_copies.min(*copies)
                    && loads.overall.has_capacity(member)
                    && is_apart(holders, member)
                {
                    holders.push(member);
                    loads.add(member);
                }
            }
        }
    }

    // The least loaded members get the remaining copies.
    placements.sort_by(|a, b| a.task.cmp(&b.task));
    for Placement { copies, holders, .. } in placements {
        while holders.len() < max_copies.min(*copies) {
            let member = loads.ascending().find(|member| is_apart(holders, *member));
            let member = member.expect("a task has no more copies than there are processes");
            holders.push(member);
            loads.add(member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::streams::member::tasks_of;

    #[test]
    fn a_task_without_an_owner_goes_to_its_standby_or_else_to_its_most_recent_state() {
        let task = tasks_of("0", &[0]).next().unwrap();
        let (none, standby) = (Tasks::new(), Tasks::from([(task.clone(), Role::Standby)]));
        let [old, recent] = [5, 9].map(|offset| BTreeMap::from([(task.clone(), offset)]));
        let members =
            [("a", &none, None), ("b", &none, Some(&old)), ("c", &none, Some(&recent)), ("d", &standby, None)];
        for count in 1..=members.len() {
            let assignees =
                members[..count].iter().map(|&(id, assigned, offsets)| Assignee { id, process: id, assigned, offsets });
            let targets = assign(assignees.collect(), [(task.clone(), 0)].into_iter());
            assert_eq!(targets[members[count - 1].0].get(&task), Some(&Role::Active));
        }
    }

    #[test]
    fn a_search_by_process_finds_the_member_that_a_search_of_all_members_finds() {
        let mut rng = fastrand::Rng::with_seed(1);
        let assigned = &Tasks::new();
        let processes = ["a", "b", "c", "d"];
        for _ in 0..100 {
            let count = rng.usize(1..30);
            let random = |_| Assignee { id: "", process: processes[rng.usize(..4)], assigned, offsets: None };
            let members: Vec<_> = (0..count).map(random).collect();
            let mut loads = ProcessLoads::new(&members, 0);
            for _ in 0..100 {
                let held = [processes[rng.usize(..4)], processes[rng.usize(..4)]];
                let is_apart = |member: &usize| !held.contains(&members[*member].process);
                assert_eq!(loads.ascending().find(is_apart), loads.overall.ascending().find(is_apart));
                assert!(loads.ascending().count() <= processes.len());
                loads.add(rng.usize(..count));
            }
        }
    }

    #[test]
    fn few_tasks_are_spread_over_processes() {
        let assigned = &Tasks::new();
        let members = ["a1", "a2", "b1", "b2"].map(|id| Assignee { id, process: &id[..1], assigned, offsets: None });
        let targets = assign(members.into(), tasks_of("0", &[0, 1]).map(|task| (task, 0)));
        assert_eq!(targets.values().map(Tasks::len).collect::<Vec<_>>(), [1, 0, 1, 0]);
    }
}
