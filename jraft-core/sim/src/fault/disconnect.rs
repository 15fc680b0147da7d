//! Closes the connections of a node, either because its process exited or as an injected fault
//! while it keeps running. The node's followers then try to connect to it, to find out whether its
//! process has exited.

use std::sync::Weak;

use crate::rng::KeyedRng;
use crate::world::World;

/// Separates the random delays of this module from other uses of the seed. The value is arbitrary.
const RNG_PURPOSE: u64 = 77;

/// The maximum delay until a peer notices a closed connection.
const MAX_DELAY_MICROS: u64 = 5_000;

impl World {
    /// Closes the outgoing connections of `node`, and notifies the peers that it can reach.
    pub(crate) fn disconnect(&self, node: usize) {
        let key = KeyedRng::new(self.executor.seed, RNG_PURPOSE)
            .with(node as u64)
            .with(self.executor.now());
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let server = self.nodes[peer].server.lock().as_ref().and_then(Weak::upgrade);
            let Some((pid, server)) = self.executor.pid(peer).zip(server) else { continue };
            if self.net.links.lock().is_cut(node, peer) {
                continue;
            }
            let executor = self.executor.clone();
            let from = self.peers()[node].endpoint().clone();
            let delay_nanos = key.with(peer as u64).within(0, MAX_DELAY_MICROS) * 1000;
            // A connection ends after the data that was sent on it.
            let last_arrival = self.net.links.lock().last_arrival_between(node, peer);
            let in_flight_nanos = (last_arrival + 1).saturating_sub(self.executor.now());
            self.executor.schedule_after(delay_nanos.max(in_flight_nanos), move || {
                // Every peer is notified. A peer that follows another leader ignores the call.
                if executor.is_alive(pid) {
                    server.on_leader_disconnected(&from);
                }
            });
        }
    }
}
