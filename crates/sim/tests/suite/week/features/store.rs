//! The features that use the object store. Each has a producer of its own, so that it is used in any week.

use std::time::Duration;

use milena_client::Acks;
use milena_client::admin::ConfigResource;
use milena_objects::Faults;

use super::Feature;
use super::stream::Stream;
use crate::week::{Week, admin};
use crate::{relay, tiered};

const TIERED: &str = "tiered";
const MAX_STORE_DELAY: Duration = Duration::from_millis(80);

struct Tiering(Box<Stream>);

struct Relay(Box<Stream>);

fn start_stream(week: &mut Week<'_>, topic: &'static str) -> Box<Stream> {
    for broker in week.topology.brokers {
        week.sim.set_store_faults(broker, Faults { max_delay: MAX_STORE_DELAY, ..Faults::default() });
    }

    week.create(admin::topic(topic, 1, &[]));
    Stream::start(week, topic, 1, Acks::All)
}

pub(super) fn start_tiering(week: &mut Week<'_>) -> Box<dyn Feature> {
    let stream = start_stream(week, TIERED);
    tier(week, TIERED);
    // The first day may raise `segment.ms`, and the topic must have a segment to copy.
    week.sim.run_for(Duration::from_secs(7));
    Box::new(Tiering(stream))
}

/// Only the active segment stays local.
fn tier(week: &mut Week<'_>, topic: &'static str) {
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1"), ("segment.ms", "6000")];
    week.configure(ConfigResource::topic(topic), &configs);
    if !week.tiered.contains(&topic) {
        week.tiered.push(topic);
        week.newly_tiered = Some(topic);
    }
}

impl Feature for Tiering {
    fn act(&mut self, week: &mut Week<'_>) {
        let topic = week.sim.pick(&week.logs);
        tier(week, topic);
    }

    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        week.sim.run_until("a segment is in the store", |sim| !tiered::keys(sim, TIERED).is_empty());
        self.0.finish(week);
    }
}

pub(super) fn start_relay(week: &mut Week<'_>) -> Box<dyn Feature> {
    week.journal.has_relay.set(true);
    Box::new(Relay(start_stream(week, "relayed")))
}

impl Feature for Relay {
    fn act(&mut self, week: &mut Week<'_>) {
        let topic = week.sim.pick(&week.logs);
        let is_on = week.sim.pick(&["true", "true", "false"]);
        week.configure(ConfigResource::topic(topic), &[("milena.relay.enable", is_on)]);
    }

    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        relay::check_used(week.sim);
        self.0.finish(week);
    }
}
