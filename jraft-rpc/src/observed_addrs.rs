//! `ObservedAddrs`: from which addresses members have asked for votes.
//!
//! A container that starts again has a new address, and for up to 30 s its name still leads to the old one. Until the leader finds it, it has no leader,
//! and asks for votes. So the leader learns where it is.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use parking_lot::Mutex;

/// From which addresses members have asked for votes. Clones share what they know: give one to all ports and clients of a process.
#[derive(Clone, Debug, Default)]
pub struct ObservedAddrs(Arc<Mutex<BTreeMap<Endpoint, Observation>>>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    from: IpAddr,
    at: MonoTime,
    /// When a client has first tried this address.
    first_tried: Option<MonoTime>,
}

impl ObservedAddrs {
    /// A member that has no leader calls from here. Only names are of interest: another address is not the member.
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

    /// Where a client may find the member, beside the addresses of its name. Behind NAT it belongs to another machine, so a client tries it for a moment
    /// only, and then not for a while.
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

/// Members that are remembered.
const MAX_MEMBERS: usize = 256;
/// A member without a leader asks for votes again after an election timeout.
const OBSERVATION_TTL: Duration = Duration::from_secs(10);
/// For so long an address may be tried: both connections to the member need it.
const TRIAL_PERIOD: Duration = Duration::from_secs(3);
/// After that, only the name counts for so long.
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
        assert_eq!(observed.candidate(&member, at(175)), None, "old");
    }

    #[test]
    fn ignores_ip_members_and_non_ip_sources() {
        let observed = ObservedAddrs::default();
        for (member, from) in
            [("10.0.0.1:8081", "10.0.0.7:1"), ("[::1]:8081", "10.0.0.7:1"), ("b:8081", "a pipe")]
        {
            let member = member.parse().unwrap();
            observed.record(&member, from, at(1));
            assert_eq!(observed.candidate(&member, at(1)), None);
        }
    }
}
