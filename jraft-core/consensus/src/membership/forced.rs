//! Starts, extends and ends a forced configuration, which the [parent module](super) describes.

use jraft_spi::storage::ForcedConfiguration;
use jraft_spi::{Configuration, Term};

use crate::effect::Step;
use crate::node_state::NodeState;

impl NodeState {
    /// Activates a configuration that is not in the log.
    pub(super) fn force_conf(&mut self, members: Configuration, step: &mut Step) {
        self.mark_meta_changed();
        self.membership.forced_conf = Some(ForcedConfiguration { members, up_to_term: self.term });
        self.reload_conf(step);
    }

    /// Keeps an active forced configuration in effect despite the configurations up to `term`.
    pub(crate) fn extend_forced_conf(&mut self, term: Term) {
        if self.has_forced_conf()
            && let Some(forced_conf) = &mut self.membership.forced_conf
            && forced_conf.up_to_term < term
        {
            forced_conf.up_to_term = term;
            self.mark_meta_changed();
        }
    }

    /// Drops a forced configuration that a committed configuration of `term` has replaced.
    pub(crate) fn drop_forced_conf_before(&mut self, term: Term) {
        if self.membership.forced_conf.take_if(|forced| forced.up_to_term < term).is_some() {
            self.mark_membership_changed();
        }
    }
}
