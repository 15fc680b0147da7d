//! Starts, extends and ends a forced configuration, which the [parent module](super) describes.

use jraft_spi::Configuration;
use jraft_spi::storage::ForcedConfiguration;

use crate::effect::Step;
use crate::node_state::NodeState;

impl NodeState {
    /// Activates a configuration that is not in the log.
    pub(super) fn force_conf(&mut self, members: Configuration, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.forced_conf = Some(ForcedConfiguration { members, up_to_term: self.term });
        self.reload_conf(step);
    }
}
