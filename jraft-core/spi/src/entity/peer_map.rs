//! A map for the few members of a group.

use std::ops::Index;

use super::PeerId;

/// A map that is ordered by peer ID, and allocates only as much memory as its entries need.
///
/// Every group has several such maps, and a `BTreeMap` would allocate eleven entries for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMap<V>(Vec<(PeerId, V)>);

#[allow(missing_docs, reason = "the methods are those of `BTreeMap`")]
impl<V> PeerMap<V> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains_key(&self, peer: &PeerId) -> bool {
        self.get(peer).is_some()
    }

    pub fn get(&self, peer: &PeerId) -> Option<&V> {
        self.0.iter().find(|(key, _)| key == peer).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, peer: &PeerId) -> Option<&mut V> {
        self.0.iter_mut().find(|(key, _)| key == peer).map(|(_, value)| value)
    }

    pub fn insert(&mut self, peer: PeerId, value: V) {
        if let Some(current) = self.get_mut(&peer) {
            *current = value;
            return;
        }
        self.0.reserve_exact(1);
        self.0.insert(self.0.partition_point(|(key, _)| *key < peer), (peer, value));
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&PeerId, &mut V) -> bool) {
        self.0.retain_mut(|(peer, value)| keep(peer, value));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&PeerId, &V)> {
        self.0.iter().map(|(peer, value)| (peer, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.0.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }
}

impl<V> Default for PeerMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> Index<&PeerId> for PeerMap<V> {
    type Output = V;

    fn index(&self, peer: &PeerId) -> &V {
        self.get(peer).expect("the peer must be in the map")
    }
}

impl<V> FromIterator<(PeerId, V)> for PeerMap<V> {
    fn from_iter<I: IntoIterator<Item = (PeerId, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (peer, value) in entries {
            map.insert(peer, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_last_value_of_each_peer_in_order() {
        let entries = [("b:1", 1), ("a:2", 2), ("b:1::5", 3), ("a:1", 4)];
        let map: PeerMap<_> =
            entries.into_iter().map(|(peer, value)| (peer.parse().unwrap(), value)).collect();
        assert_eq!(map.values().copied().collect::<Vec<_>>(), [4, 2, 3]);
        assert_eq!(map.0.capacity(), 3);
    }
}
