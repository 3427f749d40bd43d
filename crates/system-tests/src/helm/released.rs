//! The values of the previous release's chart are accepted and take effect.
//!
//! `data/chart/released-values.yaml` is that release's `values.yaml`, and the other files together set every value of its
//! schema. Their comments `#= KIND/NAME has TEXT` and `#= KIND/NAME lacks TEXT` state the effect on an object, or with
//! `*` on the whole output.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::cache;

const TEMPLATE: &str = "template shop . --namespace default";
/// Relative to the repository, which is three levels above the chart.
const DIR: &str = "crates/system-tests/data/chart";
const FILES: [&str; 10] = [
    "cert-manager",
    "features",
    "healing",
    "listeners",
    "maintenance",
    "own-certificate",
    "plaintext",
    "pods",
    "relay",
    "rest",
];

/// `helm` runs in the chart's directory.
pub(super) fn check(helm: &dyn Fn(&str) -> Result<String>) -> Result<()> {
    let with_old_defaults = format!("{TEMPLATE} -f ../../../{DIR}/released-values.yaml");
    helm(&with_old_defaults)?;

    for name in FILES {
        let path = format!("{DIR}/{name}.yaml");
        let values = fs::read_to_string(cache::repository().join(&path))?;
        let effects = Vec::from_iter(values.lines().flat_map(|line| line.split("#= ").skip(1)));
        ensure!(!effects.is_empty(), "{path} states no effect");

        for command in [TEMPLATE, &with_old_defaults] {
            let output = helm(&format!("{command} -f ../../../{path}"))?;
            for effect in &effects {
                check_effect(&output, effect).with_context(|| format!("{path} expects that {effect}"))?;
            }
        }
    }
    Ok(())
}

fn check_effect(output: &str, effect: &str) -> Result<()> {
    let [object, verb @ ("has" | "lacks"), text] = Vec::from_iter(effect.splitn(3, ' '))[..] else {
        bail!("the comment is malformed");
    };
    let yaml = if object == "*" { output } else { find(output, object).context("the object is not rendered")? };
    ensure!(words(yaml).contains(&words(text)) == (verb == "has"), "the chart renders:\n{yaml}");
    Ok(())
}

fn find<'o>(output: &'o str, object: &str) -> Option<&'o str> {
    let (kind, name) = object.split_once('/')?;
    output.split("\n---\n").find(|document| {
        let field = |key| document.lines().find_map(|line| line.strip_prefix(key)).map(|it| it.trim_matches('"'));
        field("kind: ") == Some(kind) && field("  name: ") == Some(name)
    })
}

/// The words between blanks, so that quotes, indentation and flow style make no difference.
fn words(yaml: &str) -> String {
    let words = yaml.split([' ', '\n', '"', '\'', ',', '{', '}', '[', ']']).filter(|word| !matches!(*word, "" | "-"));
    format!(" {} ", Vec::from_iter(words).join(" "))
}
