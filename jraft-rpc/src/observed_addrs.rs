//! Tracks the source addresses of vote requests, to reach members whose DNS records are stale.
//!
//! A restarted container has a new address, but its name may resolve to the old one for up to 30 s.
//! Until the leader reaches it, it has no leader and campaigns. Its vote requests reveal the new
//! address to the leader.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use parking_lot::Mutex;

/// The source addresses of recent vote requests, by member.
///
/// Clones share their state. Use one instance for all ports and clients of a process.
#[derive(Clone, Debug, Default)]
pub struct ObservedAddrs(Arc<Mutex<BTreeMap<Endpoint, Observation>>>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    from: IpAddr,
    at: MonoTime,
    /// When a client first tried this address.
    first_tried: Option<MonoTime>,
}

impl ObservedAddrs {
    /// Records a vote request. Members identified by an IP address are ignored, since another
    /// address cannot be theirs.
    pub(crate) fn record(&self, member: &Endpoint, from: &str, now: MonoTime) {
        let Ok(from) = from.parse::<SocketAddr>().map(|from| from.ip()) else { return };
        if has_ip_host(member) {
            return;
        }
        let mut observed = self.0.lock();
        if observed.len() >= MAX_MEMBERS && !observed.contains_key(member) {
            observed.clear();
        }
        let old = observed.get(member).filter(|old| old.from == from);
        let first_tried = old.and_then(|old| old.first_tried);
        observed.insert(member.clone(), Observation { from, at: now, first_tried });
    }

    /// Returns an address to try in addition to those of the member's host name.
    ///
    /// Behind NAT the address belongs to another machine, so it is offered only for
    /// [`TRIAL_PERIOD`] in each [`TRIAL_INTERVAL`].
    pub(crate) fn candidate(&self, member: &Endpoint, now: MonoTime) -> Option<SocketAddr> {
        let mut observed = self.0.lock();
        let observation =
            observed.get_mut(member).filter(|observed| now.since(observed.at) < OBSERVATION_TTL)?;
        let first_tried =
            observation.first_tried.filter(|first_tried| now.since(*first_tried) < TRIAL_INTERVAL);
        if first_tried.is_some_and(|first_tried| now.since(first_tried) >= TRIAL_PERIOD) {
            return None;
        }
        observation.first_tried = Some(first_tried.unwrap_or(now));
        Some(SocketAddr::new(observation.from, u16::try_from(member.port()).ok()?))
    }
}

fn has_ip_host(member: &Endpoint) -> bool {
    member.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

const MAX_MEMBERS: usize = 256;
/// How long an observation is valid. A member without a leader campaigns again sooner than this.
const OBSERVATION_TTL: Duration = Duration::from_secs(10);
/// How long an address is offered. Both connections to the member need it.
const TRIAL_PERIOD: Duration = Duration::from_secs(3);
/// Minimum time between the starts of two trial periods.
const TRIAL_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(secs * 1_000_000_000)
    }

    #[test]
    fn fresh_address_is_tried_once_per_interval() {
        let (observed, member) = (ObservedAddrs::default(), "b.group:8081".parse().unwrap());
        assert_eq!(observed.candidate(&member, at(100)), None);
        observed.record(&member, "10.0.0.7:43210", at(100));
        let found = Some("10.0.0.7:8081".parse().unwrap());
        assert_eq!(
            [observed.candidate(&member, at(101)), observed.candidate(&member, at(103))],
            [found, found]
        );
        for secs in 104..161 {
            observed.record(&member, "10.0.0.7:43210", at(secs));
            assert_eq!(observed.candidate(&member, at(secs)), None, "{secs}");
        }
        assert_eq!(observed.candidate(&member, at(161)), found);
        observed.record(&member, "[fd00::8]:43210", at(165));
        assert_eq!(observed.candidate(&member, at(165)), Some("[fd00::8]:8081".parse().unwrap()));
        assert_eq!(observed.candidate(&member, at(175)), None, "the observation has expired");
    }

    #[test]
    fn ignores_ip_members_and_non_ip_sources() {
        let observed = ObservedAddrs::default();
        for (member, from) in
            [("10.0.0.1:8081", "10.0.0.7:1"), ("[::1]:8081", "10.0.0.7:1"), ("b:8081", "pipe")]
        {
            let member = member.parse().unwrap();
            observed.record(&member, from, at(1));
            assert_eq!(observed.candidate(&member, at(1)), None);
        }
    }
}
