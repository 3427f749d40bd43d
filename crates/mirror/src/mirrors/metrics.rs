//! The metrics of mirrors. Each leader reports its own partitions, so dashboards add the brokers up.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_config::mirror::{State, TopicMirror};
use milena_metadata::Image;
use milena_metrics::{Collector, Exposition, Labels};

use super::Mirrors;
use crate::status::{Duty, Status, by_topic};

type Samples = Vec<(Labels, i64)>;

#[derive(Default)]
struct Families {
    lag: Samples,
    halted: Samples,
    bytes: Samples,
    skipped: Samples,
    down: Samples,
    paused: Samples,
    age: Samples,
    stranded: Samples,
}

impl Collector for Mirrors {
    fn collect(&self, out: &mut Exposition) {
        let Some((host, listed)) = self.list().filter(|(_, listed)| !listed.is_empty()) else { return };
        let mut all = Families::default();
        for (status, syncs_since) in listed {
            all.add(&status, &states(&host.metadata.image(), &status.mirror().name), syncs_since, host.env.now_ms());
        }
        for (name, help, samples) in [
            ("milena_mirror_lag_offsets", "Offsets that only the source has. Absent while unknown.", all.lag),
            ("milena_mirror_halted_partitions", "Partitions that have stopped copying.", all.halted),
            ("milena_mirror_copied_bytes_total", "Bytes that were copied from the source.", all.bytes),
            ("milena_mirror_skipped_offsets_total", "Offsets that the source no longer had.", all.skipped),
            ("milena_mirror_source_down", "1 while this broker cannot read the source.", all.down),
            ("milena_mirror_paused", "1 while the mirror is paused.", all.paused),
            ("milena_mirror_complete_age_seconds", "Since the records and group offsets were complete.", all.age),
            (
                "milena_mirror_stranded_offsets",
                "Unreplicated offsets that the source has beyond a promotion.",
                all.stranded,
            ),
        ] {
            let mut family = if name.ends_with("_total") { out.counter(name, help) } else { out.gauge(name, help) };
            family.integers(samples.iter().map(|(labels, value)| (labels, *value)));
        }
    }
}

/// Of all the mirror's topics, also those that other brokers lead.
fn states(image: &Image, mirror: &str) -> BTreeMap<Arc<str>, State> {
    let states = image.topics().iter().filter_map(|topic| {
        let TopicMirror { state, origin } = TopicMirror::of(image.configs().topic(&topic.name)?)?;
        (origin?.mirror == mirror).then(|| (Arc::clone(&topic.name), state))
    });
    states.collect()
}

impl Families {
    fn add(&mut self, status: &Status, states: &BTreeMap<Arc<str>, State>, syncs_since: Option<i64>, now_ms: i64) {
        let mirror = status.mirror();
        let labels = || Labels::new("mirror", &mirror.name);
        let assigned = status.assigned();
        for (topic, assignments) in by_topic(&assigned) {
            let lag: Option<i64> = assignments.iter().map(|it| it.lag()).sum();
            self.lag.extend(lag.map(|lag| (labels().with("topic", topic), lag)));
            let halted = assignments.iter().map(|it| i64::from(it.duty == Duty::Halt || it.pending_halt().is_some()));
            self.halted.push((labels().with("topic", topic), halted.sum()));
        }
        for (topic, totals) in status.totals.lock().iter() {
            self.bytes.push((labels().with("topic", topic), totals.bytes.get().cast_signed()));
            self.skipped.push((labels().with("topic", topic), totals.skipped_offsets.get().cast_signed()));
        }
        // After the promotion, the source is expected to go away.
        let needs_source = !mirror.is_promoted || states.values().any(|state| state.is_mirrored());
        self.down.push((labels(), (needs_source && status.source_problem().is_some()).into()));
        self.paused.push((labels(), (needs_source && mirror.is_paused).into()));
        let Some(started_ms) = syncs_since else { return };
        let sync = status.sync.lock();
        if needs_source {
            let complete_ms = sync.as_ref().and_then(|sync| sync.complete_as_of_ms);
            self.age.push((labels(), (now_ms - complete_ms.unwrap_or(started_ms)).max(0) / 1000));
        }
        let counted = sync.iter().flat_map(|sync| &sync.topics).filter_map(|topic| topic.stranded_offsets);
        let stranded = counted.clone().sum();
        if stranded > 0 || counted.count() >= states.values().filter(|state| **state == State::Promoted).count() {
            self.stranded.push((labels(), stranded));
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_config::mirror::Mirror;

    use super::*;
    use crate::status::{SyncState, TopicSync};

    #[test]
    fn a_promoted_mirror_reports_only_what_is_known_and_still_matters() {
        for (state, counted, stranded, age) in [
            (State::Promoted, None, None, None),
            (State::Promoted, Some(0), Some(0), None),
            (State::Promoted, Some(4), Some(4), None),
            (State::Following, None, Some(0), Some(9)),
        ] {
            let status = Status::new(Mirror { is_promoted: true, ..Default::default() });
            let topics = vec![TopicSync { stranded_offsets: counted, ..Default::default() }];
            *status.sync.lock() = Some(SyncState { topics, ..Default::default() });
            let mut all = Families::default();
            all.add(&status, &[("t".into(), state)].into(), Some(1000), 10_000);
            assert_eq!(
                [all.stranded, all.age].map(|it| it.first().map(|it| it.1)),
                [stranded, age],
                "{state:?} {counted:?}"
            );
        }
    }
}
