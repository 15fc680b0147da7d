//! Connections end, because a process has ended or for no reason. The others ask its machine whether it refuses new ones.

use std::sync::Weak;

use super::dice::Key;
use super::world::World;

/// How long it takes at most until another machine hears that a connection has ended, in microseconds.
const LONGEST: u64 = 5_000;

impl World {
    /// The connections end on which a node sends to others. Those that it reaches hear of it.
    pub(super) fn hang_up(&self, node: usize) {
        let key = Key::new(self.hub.seed, 77).with(node as u64).with(self.hub.now());
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let ear = self.nodes[other].ear.lock().as_ref().and_then(Weak::upgrade);
            let Some((life, ear)) = self.hub.life(other).zip(ear) else { continue };
            if self.net.links.lock().is_cut(node, other) {
                continue;
            }
            let (hub, from) = (self.hub.clone(), self.peers()[node].endpoint().clone());
            let delay = key.with(other as u64).within(0, LONGEST) * 1000;
            self.hub.after(delay, move || {
                if hub.is_alive(life) {
                    ear.on_leader_disconnected(&from);
                }
            });
        }
    }
}
