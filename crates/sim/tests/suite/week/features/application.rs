//! The clients of the other simulations with their default timeouts: consumer groups, transactions and an exactly-once copy.

use std::rc::Rc;

use super::Feature;
use crate::load::Load;
use crate::week::Week;
use crate::week::journal::Harm;
use crate::workload::{self, ClientKind};

pub(super) fn start(week: &mut Week<'_>) -> Box<dyn Feature> {
    week.sim.block_on(workload::create_topics);
    week.logs.extend(workload::TOPICS);

    let protocol = week.sim.pick(&["classic", "consumer"]);
    let kinds = [ClientKind::Java, week.client_kind()];
    Box::new(Load::start_with(week.sim, protocol, kinds, Rc::clone(&week.journal.offsets)))
}

impl Feature for Load {
    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let history = Load::finish(*self, week.sim).take();
        history.check(&week.sim.block_on(workload::read_logs));

        for error in history.failures.iter().chain(history.rejected.iter().map(|(_, error)| error)) {
            week.journal.report(Harm::ClientError, format_args!("the application: {error}"));
        }
    }
}
