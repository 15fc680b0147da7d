//! Tracks the source addresses of vote requests, to reach members whose DNS records are stale.
//!
//! A restarted container has a new address, but its name may resolve to the old one for up to 30 s.
//! Until the leader reaches the restarted member, that member knows no leader and campaigns. Its
//! vote requests reveal the new address to the leader.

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
    ip: IpAddr,
    observed_at: MonoTime,
    /// The start of the latest trial period, during which clients try to connect to this address.
    first_tried_at: Option<MonoTime>,
}

impl ObservedAddrs {
    /// Records a vote request that `member` sent from `client_addr`. A member whose endpoint is an
    /// IP address is ignored, because it cannot have another address.
    pub(crate) fn record(&self, member: &Endpoint, client_addr: &str, now: MonoTime) {
        let Ok(ip) = client_addr.parse::<SocketAddr>().map(|addr| addr.ip()) else { return };
        if has_ip_host(member) {
            return;
        }
        let mut observations = self.0.lock();
        if observations.len() >= MAX_MEMBERS && !observations.contains_key(member) {
            observations.clear();
        }
        let previous = observations.get(member).filter(|previous| previous.ip == ip);
        let first_tried_at = previous.and_then(|previous| previous.first_tried_at);
        observations.insert(member.clone(), Observation { ip, observed_at: now, first_tried_at });
    }

    /// Returns an address to try in addition to those that the member's host name resolves to.
    ///
    /// If the member is behind NAT, the observed address belongs to another machine and connecting
    /// to it is useless. The address is therefore returned only during a *trial period*, which
    /// lasts [`TRIAL_DURATION`] and starts at most once per [`MIN_TRIAL_INTERVAL`].
    pub(crate) fn address_to_try(&self, member: &Endpoint, now: MonoTime) -> Option<SocketAddr> {
        let mut observations = self.0.lock();
        let observation = observations
            .get_mut(member)
            .filter(|entry| now.since(entry.observed_at) < OBSERVATION_TTL)?;
        let first_tried_at = observation
            .first_tried_at
            .filter(|first_tried_at| now.since(*first_tried_at) < MIN_TRIAL_INTERVAL);
        if first_tried_at.is_some_and(|first_tried_at| now.since(first_tried_at) >= TRIAL_DURATION)
        {
            return None;
        }
        observation.first_tried_at = Some(first_tried_at.unwrap_or(now));
        Some(SocketAddr::new(observation.ip, u16::try_from(member.port()).ok()?))
    }
}

fn has_ip_host(member: &Endpoint) -> bool {
    member.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Maximum number of members with an observation. Recording a further member first clears all
/// observations.
const MAX_MEMBERS: usize = 256;
/// How long an observation is valid. A member without a leader campaigns again within this time.
const OBSERVATION_TTL: Duration = Duration::from_secs(10);
/// How long an observed address is tried. A client has several connections to each member, and all
/// must have time to reconnect.
const TRIAL_DURATION: Duration = Duration::from_secs(3);
/// Minimum time between the starts of two trial periods.
const MIN_TRIAL_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(secs * 1_000_000_000)
    }

    #[test]
    fn fresh_address_is_tried_once_per_interval() {
        let (observations, member) = (ObservedAddrs::default(), "b.group:8081".parse().unwrap());
        assert_eq!(observations.address_to_try(&member, at(100)), None);
        observations.record(&member, "10.0.0.7:43210", at(100));
        let expected = Some("10.0.0.7:8081".parse().unwrap());
        assert_eq!(
            [
                observations.address_to_try(&member, at(101)),
                observations.address_to_try(&member, at(103))
            ],
            [expected, expected]
        );
        for secs in 104..161 {
            observations.record(&member, "10.0.0.7:43210", at(secs));
            assert_eq!(observations.address_to_try(&member, at(secs)), None, "{secs}");
        }
        assert_eq!(observations.address_to_try(&member, at(161)), expected);
        observations.record(&member, "[fd00::8]:43210", at(165));
        assert_eq!(
            observations.address_to_try(&member, at(165)),
            Some("[fd00::8]:8081".parse().unwrap())
        );
        assert_eq!(
            observations.address_to_try(&member, at(175)),
            None,
            "the observation must expire"
        );
    }

    #[test]
    fn ignores_ip_members_and_non_ip_sources() {
        let observations = ObservedAddrs::default();
        for (member, from) in
            [("10.0.0.1:8081", "10.0.0.7:1"), ("[::1]:8081", "10.0.0.7:1"), ("b:8081", "pipe")]
        {
            let member = member.parse().unwrap();
            observations.record(&member, from, at(1));
            assert_eq!(observations.address_to_try(&member, at(1)), None);
        }
    }
}
