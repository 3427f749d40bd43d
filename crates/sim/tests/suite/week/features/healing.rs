//! `cluster heal --watch` runs all week, and finds nothing to do.

use super::Feature;
use crate::healing::Healer;
use crate::week::{SECOND, Week};

pub(super) fn start(week: &mut Week<'_>) -> Box<dyn Feature> {
    // The default would outlast the week. This is longer than one restart, and shorter than several together.
    Box::new(Healer::start(week.sim, 45 * SECOND))
}

impl Feature for Healer {
    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let kinds = self.stop(week.sim);
        assert!(kinds.contains(&"watching"), "healing has never reached the cluster");
        assert!(
            kinds.iter().all(|kind| ["watching", "failed", "down", "up"].contains(kind)),
            "healing has acted: {kinds:?}"
        );
    }
}
