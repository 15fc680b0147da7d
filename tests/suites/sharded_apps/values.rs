//! Values that MessagePack or serde alone would change, in the first calls of a group or cluster.

use futures_util::future::try_join_all;
use jraft_cluster::admin::{Admin, InitOptions};
use jraft_cluster::{BoxError, Cluster, ClusterClient, InDatabase, InMemory, Replica, Sharded};
use jraft_core::client::{Api, Client};
use jraft_core::{App, ApplyContext, ApplyError, Error, RaftGroupService, StoredApp};
use jraft_db::rows::{Rows, Transaction};
use jraft_tests::world::World;
use serde::{Deserialize, Serialize};

use super::{address, seeds};

/// A call is answered with the value that it describes.
#[derive(Default, Serialize, Deserialize)]
struct Values;

#[derive(Serialize, Deserialize)]
enum Call {
    Echo(Option<Option<String>>),
    /// Needs no marks itself, but its reply does.
    Clear,
    Ambiguous,
    Deep,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Value {
    Text(Option<Option<String>>),
    Letter(char),
    List(Vec<Self>),
}

impl Call {
    fn value(self) -> Value {
        match self {
            Self::Echo(text) => Value::Text(text),
            Self::Clear => CLEARED,
            Self::Ambiguous => Value::Letter('x'),
            Self::Deep => (0..200).fold(CLEARED, |inner, _| Value::List(vec![inner])),
        }
    }
}

const CLEARED: Value = Value::Text(Some(None));

impl Api for Values {
    type Command = Call;
    type Reply = Value;
    type Query = Call;
    type Answer = Value;
}

impl App for Values {
    type Command = Call;
    type Reply = Value;

    fn apply(&mut self, call: Call) -> Value {
        call.value()
    }
}

impl Sharded for Values {
    type State = InMemory;
    type Api = Self;

    async fn query(_: Replica<Self>, call: Call) -> Result<Value, BoxError> {
        Ok(call.value())
    }
}

#[derive(Default)]
struct StoredValues;

impl StoredApp for StoredValues {
    type Store = Rows;
    type Command = Call;
    type Reply = Value;

    fn apply(&self, _: &Transaction, _: &ApplyContext, call: Call) -> Result<Value, ApplyError> {
        Ok(call.value())
    }
}

impl Sharded for StoredValues {
    type State = InDatabase;
    type Api = Values;

    async fn query(_: Replica<Self>, call: Call) -> Result<Value, BoxError> {
        Ok(call.value())
    }
}

/// Makes the first calls of a group, all at once.
async fn check_commands(propose: impl AsyncFn(Call) -> Result<Value, Error>) {
    let (clear, echo) = tokio::join!(propose(Call::Clear), propose(Call::Echo(Some(None))));
    assert_eq!((clear.unwrap(), echo.unwrap()), (CLEARED, CLEARED));
    assert_eq!(propose(Call::Echo(None)).await.unwrap(), Value::Text(None));
    for (call, reason) in [(Call::Ambiguous, "it changes"), (Call::Deep, "more than 128 levels")] {
        let error = propose(call).await.unwrap_err();
        assert!(matches!(error, Error::ReplyUnavailable { .. }), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

fn check_cluster<S: Sharded<Api = Values>>() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let runtime = || world.runtime().build().unwrap();
    let start = |machine: usize| {
        let builder = Cluster::builder("values", &address(machine)).seeds(&seeds());
        builder.runtime(&runtime()).data_dir(dir.path().join(machine.to_string())).start::<S>()
    };
    let admin = Admin::new(&runtime(), &seeds()).unwrap();
    let starts = try_join_all((0..3).map(start));
    let client_runtime = runtime();
    world.block_on(async {
        let init = admin.init(/* shards */ 2, InitOptions::default());
        let (_machines, ()) = tokio::try_join!(starts, init).unwrap();
        let client =
            ClusterClient::<Values>::connect_with(&client_runtime, &seeds()).await.unwrap();
        let shard = client.shard(1);
        check_commands(async |call| shard.propose(call).await).await;
        assert_eq!(shard.query(Call::Echo(Some(None))).await.unwrap(), CLEARED);
        assert!(shard.query(Call::Ambiguous).await.is_err());
    });
}

#[test]
fn values_survive_a_cluster_in_memory() {
    check_cluster::<Values>();
}

#[test]
fn values_survive_a_cluster_of_databases() {
    check_cluster::<StoredValues>();
}

#[test]
fn values_survive_a_group_of_databases() {
    for is_remote in [false, true] {
        let world = World::with_virtual_time();
        let dir = tempfile::tempdir().unwrap();
        let start = |member: usize| {
            let builder = RaftGroupService::builder("g", &*address(member)).initial_conf(&*seeds());
            let builder = builder.runtime(&world.runtime().build().unwrap());
            // A delay of a few election timeouts would outlast the first call.
            let builder = builder.configure(|options| options.election_timeout_ms = 3000);
            builder.data_dir(dir.path().join(member.to_string())).start_stored(StoredValues)
        };
        let members = world.block_on(try_join_all((0..3).map(start))).unwrap();
        for member in &members {
            member.serve::<Values>(|_, _| true, |_, call| call.value()).unwrap();
        }
        if is_remote {
            let client = Client::new(&world.runtime().build().unwrap(), &seeds()).unwrap();
            let group = client.group::<Values>("g").unwrap();
            world.block_on(check_commands(async |call| group.propose(call).await));
        } else {
            world.block_on(check_commands(async |call| members[1].handle().propose(call).await));
        }
    }
}
