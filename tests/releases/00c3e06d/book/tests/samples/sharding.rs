//! The samples of `docs/develop/sharding.md`.

use std::collections::BTreeMap;

use jraft_cluster::{BoxError, Cluster, InMemory, Replica, Sharded};
use jraft_core::App;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Votes(BTreeMap<String, u64>);

impl App for Votes {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, name: String) {
        *self.0.entry(name).or_default() += 1;
    }
}

impl jraft_core::client::Api for Votes {
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = u64;
}

impl Sharded for Votes {
    type State = InMemory; // or `InDatabase`, for a `StoredApp`
    type Api = Self;

    async fn query(replica: Replica<Self>, name: String) -> Result<u64, BoxError> {
        Ok(replica.read_local(move |votes| votes.0.get(&name).copied().unwrap_or(0)).await?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = Cluster::builder("votes", "127.0.0.1:8081").data_dir("data/dev");
    let cluster = builder.create_for_development(4).start::<Votes>().await?;
    cluster.shard_for("tea").propose("tea".into()).await?;
    assert!(cluster.shard_for("tea").query("tea".into()).await? >= 1);
    Ok(cluster.shutdown().await?)
}

async fn serve_clients(_: jraft_cluster::ClusterClient<Votes>) {}

async fn run() -> Result<(), BoxError> {
    use clap::Parser;
    use jraft_cluster::{ClusterClient, cli::MachineArgs};

    // The server:
    MachineArgs::parse().run::<Votes>("votes").await?;

    // Or a server with its own port for clients. `--status` is served while `_status` exists.
    let args = MachineArgs::parse();
    let runtime = jraft_core::Runtime::builder();
    let (builder, _status) = args.builder("votes", runtime, Default::default()).await?;
    let cluster = builder.start::<Votes>().await?; // waits for `cluster init`
    tokio::select! {
        () = serve_clients(cluster.client()) => {}
        _ = jraft_core::shutdown_signal()? => {}
        _ = cluster.stopped() => {}
    }
    cluster.shutdown().await?; // fails if the machine has failed or was declared lost

    // Another program, with the address of any machine:
    let votes = ClusterClient::<Votes>::connect("127.0.0.1:8081").await?;
    votes.shard_for("tea").propose("tea".into()).await?;
    Ok(())
}

fn simulate() {
    jraft_sim::ClusterSim::<Votes>::new(async |votes, _rng| {
        // A call may fail, so vote for rice only after a vote for tea.
        if votes.shard_for("tea").propose("tea".into()).await.is_ok() {
            drop(votes.shard_for("rice").propose("rice".into()).await);
        }
    })
    .invariant("tea leads", async |votes| {
        let rice = votes.shard_for("rice").query("rice".into()).await?;
        Ok(votes.shard_for("tea").query("tea".into()).await? >= rice)
    })
    .run();
}

mod errors {

    use jraft_cluster::Error;
    use jraft_cluster::admin::{Admin, InitOptions};

    /// Returns whether the cluster exists, or `false` if that is not known yet and the caller
    /// should retry.
    async fn try_init(admin: &Admin) -> Result<bool, Error> {
        match admin.init(16, InitOptions::default()).await {
            Ok(()) | Err(Error::Exists) => Ok(true),
            Err(Error::Unavailable(_) | Error::Incomplete(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

mod pruning {
    use std::ops::RangeInclusive;

    use super::*;

    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Votes(BTreeMap<String, u64>);

    use jraft_cluster::placement::slot_of;

    #[derive(serde::Serialize, serde::Deserialize)]
    enum Command {
        Vote(String),
        Prune { keep: RangeInclusive<usize>, from: String },
    }

    impl jraft_core::App for Votes {
        type Command = Command;
        type Reply = Option<String>; // the name at which pruning continues

        fn apply(&mut self, command: Command) -> Option<String> {
            match command {
                Command::Vote(name) => {
                    *self.0.entry(name).or_default() += 1;
                    None
                }
                Command::Prune { keep, from } => {
                    let mut names = self.0.range(from..).map(|(name, _)| name.clone());
                    let page: Vec<_> = names.by_ref().take(1000).collect();
                    let next = names.next();
                    for name in page.iter().filter(|name| !keep.contains(&slot_of(name))) {
                        self.0.remove(name);
                    }
                    next
                }
            }
        }
    }

    impl jraft_core::client::Api for Votes {
        type Command = Command;
        type Reply = Option<String>;
        type Query = ();
        type Answer = ();
    }

    impl Sharded for Votes {
        type State = InMemory;
        type Api = Self;

        async fn query(_: Replica<Self>, (): ()) -> Result<(), BoxError> {
            Ok(())
        }

        fn prune(keep: RangeInclusive<usize>, previous: Option<Option<String>>) -> Option<Command> {
            let from = match previous {
                None => String::new(),
                Some(next) => next?,
            };
            Some(Command::Prune { keep, from })
        }
    }
}
