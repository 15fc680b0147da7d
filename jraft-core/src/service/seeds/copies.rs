//! Recognizes a copy of the data directory of a running member.

use jraft_consensus::NodeReport;
use jraft_spi::PeerId;

use super::survey::{Survey, is_copy_of};

/// Returns the running member of whose directory the node `own` has a copy. Of two copies, the
/// member is the one that the newest configuration lists.
pub(super) fn running_original<'a>(survey: &'a Survey, own: &NodeReport) -> Option<&'a PeerId> {
    let same_history = survey.nodes.values().filter(|node| !node.is_in_other_history(own));
    let newest = same_history.max_by_key(|node| node.status.last_log)?;
    let is_listed = |node: &NodeReport| {
        let id = &node.status.id;
        let recorded = newest.recorded_incarnations.get(id);
        newest.status.members().any(|member| member == id)
            && recorded.is_none_or(|recorded| *recorded == node.incarnation)
    };
    let original = survey.nodes.values().find(|node| is_copy_of(node, own) && is_listed(node))?;
    (!is_listed(own)).then_some(&original.status.id)
}

pub(super) fn explain_refused_copy(original: &PeerId, me: &PeerId) -> String {
    format!(
        "this node has a copy of the data directory of {original}, and has seen that member \
         running. To add a member, start it with an empty directory. If {original} has stopped \
         for good and this copy is to take its place, run `jraft-admin --all replace {original} \
         {me}`"
    )
}
