//! Adds remote clients to plans that use the real bolt transport, and lowers the limits of its
//! server so that a small run reaches them.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::steps::random_fault_time;
use super::{Action, Event, Plan};
use crate::rng::SimRng;

/// The number of connections that one process opens to another, at most.
const CONNECTIONS_PER_PEER: usize = 3;

/// Adds remote clients to most forwarding groups on bolt. They would saturate a slow uplink.
pub(super) fn add_bolt_clients(plan: &mut Plan) {
    let rng = &mut SimRng::new(plan.seed, "bolt clients");
    if !plan.real_transport || !plan.forwarding || plan.net.uplink > 0 || !rng.chance(750) {
        return;
    }
    plan.remote_clients = rng.choose(&[1, 2]);
    if rng.chance(600) {
        let limit = rng.choose(&[2, 4, 16]);
        set_option(plan, "runtime.max_open_requests_per_connection", limit);
    }
    if rng.chance(600) {
        limit_connections(plan, rng);
    }
}

/// Leaves each port only as many connections as the plan needs, and lets hostile clients compete
/// for them. With fewer, the members could not be expected to make progress in time.
fn limit_connections(plan: &mut Plan, rng: &mut SimRng) {
    // Without TLS, a member's connection counts as a client's until a request shows otherwise.
    let members = CONNECTIONS_PER_PEER * (plan.nodes - 1);
    let remote_clients = plan.remote_clients * (plan.groups - plan.quiet_groups);
    // One more is for the client that calls a leader with a full disk.
    let needed = members + remote_clients + 1;
    // Only seven eighths of the connections may have application requests in flight.
    set_option(plan, "runtime.max_connections", needed + needed.div_ceil(7));

    for _ in 0..rng.choose(&[1, 3, 8]) {
        let at = random_fault_time(plan, rng);
        let action = Action::HostileClient(rng.index(plan.nodes));
        plan.events.push(Event { at, action });
    }
    plan.events.sort_by_key(|event| event.at);
}

fn set_option(plan: &mut Plan, name: &str, value: usize) {
    plan.options.push((name.to_owned(), value.to_string()));
}
