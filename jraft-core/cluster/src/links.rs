//! Finds the broken links between machines that are up, and the machines that cause them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jraft_core::members::Endpoint;

use crate::protocol::Report;

/// The pairs of machines of which the first has not reached the second for several seconds, each
/// with the last error.
pub(crate) struct BrokenLinks<'a>(BTreeMap<(&'a Endpoint, &'a Endpoint), &'a str>);

impl<'a> BrokenLinks<'a> {
    /// `reports` are those of the machines that are up.
    pub(crate) fn new(reports: impl IntoIterator<Item = &'a Arc<Report>>) -> Self {
        // Probes from or to a slow machine time out on a working link too.
        let reports: Vec<_> =
            reports.into_iter().filter(|report| !report.health.is_slow()).collect();
        let mut links = BTreeMap::new();
        for from in &reports {
            for (to, error) in &from.health.unreachable {
                if reports.iter().any(|report| report.address == *to) {
                    links.insert((&from.address, to), error.as_str());
                }
            }
        }
        Self(links)
    }

    pub(crate) fn are_connected(&self, one: &Endpoint, other: &Endpoint) -> bool {
        !self.0.contains_key(&(one, other)) && !self.0.contains_key(&(other, one))
    }

    /// Returns the end of each link that has more broken links, or both ends if they have as many.
    pub(crate) fn suspects(&self) -> BTreeSet<&'a Endpoint> {
        let mut counts = BTreeMap::<_, usize>::new();
        for machine in self.0.keys().flat_map(|(from, to)| [from, to]) {
            *counts.entry(machine).or_default() += 1;
        }
        let mut suspects = BTreeSet::new();
        for (from, to) in self.0.keys() {
            let most = counts[from].max(counts[to]);
            suspects.extend([from, to].into_iter().filter(|end| counts[end] == most));
        }
        suspects
    }

    /// Describes each broken link from or to `machine`.
    pub(crate) fn describe(&self, machine: &Endpoint) -> Vec<String> {
        let links = self.0.iter().filter(|((from, to), _)| [*from, *to].contains(&machine));
        links.map(|((from, to), error)| format!("{from} cannot reach {to}: {error}")).collect()
    }
}
