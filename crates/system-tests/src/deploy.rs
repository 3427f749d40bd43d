//! The image and the compose file under Docker, and the Debian package and the units under systemd.

mod docker;
mod systemd;

use crate::{Test, sandbox};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        sandbox::test("deploy/image", &[], docker::image),
        sandbox::test("deploy/compose", &[], docker::compose),
        sandbox::test("deploy/debian", &[], systemd::package),
        sandbox::test("deploy/units", &[], systemd::cluster),
    ]
}
