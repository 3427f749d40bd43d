//! The flow of partition counts from the source topics through the subtopologies to the repartition topics.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::streams_group_topology_value::Subtopology;

/// Gives each repartition topic without a size in `required` that of its first writer's largest input.
///
/// Kafka makes passes over the subtopologies, and visits each in the first pass in which one of its inputs has a size.
/// The order decides the sizes, so the visits are the same here, but the passes skip the subtopologies that must wait.
pub(super) fn propagate<'t>(
    subtopologies: &'t [Subtopology<'static>],
    existing: &BTreeMap<String, i32>,
    required: &mut BTreeMap<&'t str, i32>,
) {
    let mut readers = BTreeMap::<&str, Vec<usize>>::new();
    for (at, subtopology) in subtopologies.iter().enumerate() {
        for topic in &subtopology.repartition_source_topics {
            readers.entry(&topic.name).or_default().push(at);
        }
    }

    // The visits are pairs of pass and position.
    let mut is_ready: Vec<_> = subtopologies.iter().map(|it| largest_input(it, existing, required).is_some()).collect();
    let mut visits = (0..subtopologies.len()).filter(|at| is_ready[*at]).map(|at| (0, at)).collect::<BTreeSet<_>>();
    while let Some((pass, at)) = visits.pop_first() {
        let count = largest_input(&subtopologies[at], existing, required).expect("an input has a size");
        for topic in &subtopologies[at].repartition_sink_topics {
            let Entry::Vacant(size) = required.entry(topic) else { continue };
            size.insert(count);

            for &reader in readers.get(&**topic).into_iter().flatten() {
                if !std::mem::replace(&mut is_ready[reader], true) {
                    visits.insert((pass + usize::from(reader < at), reader));
                }
            }
        }
    }
}

fn largest_input(
    subtopology: &Subtopology<'_>,
    existing: &BTreeMap<String, i32>,
    required: &BTreeMap<&str, i32>,
) -> Option<i32> {
    #[cfg(test)]
    tests::VISITS.set(tests::VISITS.get() + 1);

    let repartitioned = subtopology.repartition_source_topics.iter().filter_map(|topic| required.get(&*topic.name));
    let sources = subtopology.source_topics.iter().filter_map(|topic| existing.get(&**topic));
    sources.chain(repartitioned).max().copied()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use milena_protocol::messages::streams_group_topology_value::TopicInfo;

    use super::*;

    thread_local!(pub(super) static VISITS: Cell<usize> = const { Cell::new(0) });

    /// Kafka's passes, which end when one makes no progress.
    fn oracle<'t>(
        subtopologies: &'t [Subtopology<'static>],
        existing: &BTreeMap<String, i32>,
        required: &mut BTreeMap<&'t str, i32>,
    ) {
        let mut pending: Vec<_> = subtopologies.iter().collect();
        loop {
            let pending_before = pending.len();
            pending.retain(|&it| {
                let Some(count) = largest_input(it, existing, required) else { return true };
                for topic in &it.repartition_sink_topics {
                    required.entry(&**topic).or_insert(count);
                }
                false
            });
            if pending.len() == pending_before {
                break;
            }
        }
    }

    /// Topics are named by their numbers.
    fn subtopology(source: Option<u32>, reads: &[u32], writes: &[u32]) -> Subtopology<'static> {
        let topic = |number: &u32| TopicInfo { name: number.to_string().into(), ..Default::default() };
        Subtopology {
            source_topics: source.iter().map(|number| format!("s{number}").into()).collect(),
            repartition_source_topics: reads.iter().map(topic).collect(),
            repartition_sink_topics: writes.iter().map(|number| number.to_string().into()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn the_sizes_are_those_of_kafkas_passes() {
        let rng = &mut fastrand::Rng::with_seed(1);
        let existing = (0..9).map(|number| (format!("s{number}"), number + 1)).collect();
        for _ in 0..2_000 {
            let topics = |rng: &mut fastrand::Rng| (0..rng.u8(..3)).map(|_| rng.u32(..10)).collect::<Vec<_>>();
            let random = |_| subtopology(Some(rng.u32(..36)).filter(|it| *it < 9), &topics(rng), &topics(rng));
            let subtopologies: Vec<_> = (0..12).map(random).collect();

            let [mut sizes, mut expected] = [(); 2].map(|()| BTreeMap::from([("0", 20)]));
            propagate(&subtopologies, &existing, &mut sizes);
            oracle(&subtopologies, &existing, &mut expected);
            assert_eq!(sizes, expected, "{subtopologies:?}");
        }
    }

    #[test]
    fn a_chain_against_the_order_of_the_passes_takes_linear_time() {
        let chain: Vec<_> = (0..500).map(|at| subtopology((at == 499).then_some(0), &[at + 1], &[at])).collect();
        let mut sizes = BTreeMap::new();
        VISITS.set(0);
        propagate(&chain, &[("s0".to_owned(), 3)].into(), &mut sizes);
        assert_eq!((sizes.len(), VISITS.get()), (500, 1_000));
    }
}
