//! Bounds the open connections of a port whose streams the application owns.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use jraft_rpc::Stream;
use tokio_util::io::InspectReader;

/// Each open connection holds a reference to the token of its port, and to that of its client.
pub(super) struct ConnectionQuota {
    capacity: usize,
    port: Arc<()>,
    clients: BTreeMap<String, Weak<()>>,
}

impl ConnectionQuota {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, port: Arc::default(), clients: BTreeMap::new() }
    }

    /// Returns `stream`, which counts until it is dropped. A named client is admitted only while it
    /// has fewer connections than are free, so that it cannot keep the others out.
    pub(super) fn admit(
        &mut self,
        stream: Box<dyn Stream>,
        client: Option<String>,
    ) -> Result<Box<dyn Stream>, &'static str> {
        let free = self.capacity - (Arc::strong_count(&self.port) - 1);
        if free == 0 {
            return Err("the port has too many connections; raise the limit on open files");
        }
        let client = client.map(|name| self.token_of(name));
        if client.as_ref().is_some_and(|token| Arc::strong_count(token) > free) {
            return Err("its client has too many connections");
        }
        let tokens = (Arc::clone(&self.port), client);
        Ok(Box::new(InspectReader::new(stream, move |_| {
            let _held = &tokens;
        })))
    }

    fn token_of(&mut self, name: String) -> Arc<()> {
        if self.clients.len() / 2 > self.capacity {
            self.clients.retain(|_, token| token.strong_count() > 0);
        }
        let known = self.clients.entry(name).or_default();
        let token = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&token);
        token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens connections until one is refused.
    fn fill(quota: &mut ConnectionQuota, client: Option<&str>) -> Vec<Box<dyn Stream>> {
        let connect = || quota.admit(Box::new(tokio::io::empty()), client.map(str::to_owned)).ok();
        std::iter::from_fn(connect).take(100).collect()
    }

    #[test]
    fn each_client_leaves_room_for_the_next() {
        let mut quota = ConnectionQuota::new(16);
        let open = [Some("a"), Some("b"), None].map(|client| fill(&mut quota, client));
        assert_eq!(open.each_ref().map(Vec::len), [8, 4, 4]);
        drop(open);
        assert_eq!(fill(&mut quota, Some("b")).len(), 8);
    }

    #[test]
    fn forgets_clients_without_connections() {
        let mut quota = ConnectionQuota::new(4);
        let _open = fill(&mut quota, Some("a"));
        for name in 0..1000 {
            assert_eq!(fill(&mut quota, Some(&name.to_string())).len(), 1);
        }
        assert!(quota.clients.len() <= 10 && fill(&mut quota, Some("a")).is_empty());
    }
}
