//! Runs the state machine of the `on_disk` example in the simulator, with redb on a simulated file.

#[allow(dead_code, unreachable_pub, reason = "the test uses only the example's state machine")]
#[path = "../../jraft-example/examples/on_disk.rs"]
mod example;

use std::sync::Arc;

use jraft_sim::{Sim, SimFile};
use redb::{BackendError, Database, StorageBackend};

#[derive(Debug)]
struct Backend(SimFile);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.size()?)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, buffer)?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, bytes)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }
}

#[test]
#[ignore = "takes several seconds"]
fn counters_survive_power_failures() {
    let open = |file| {
        let database = Database::builder().create_with_backend(Backend(file)).unwrap();
        example::Counters(Arc::new(database))
    };
    Sim::on_disk(open, |rng| {
        serde_json::to_vec(&(rng.choose(&["apples", "pears"]), rng.within(1, 9))).unwrap()
    })
    .seeds(1..5)
    .run();
}
