//! A remote client of any deployment, which writes known values and reads everything back.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_cluster::{BoxError, ClusterClient, Shard};
use jraft_core::client::{Client, GroupClient};
use jraft_core::rpc::{RpcError, UserMessage};
use jraft_core::{RaftError, RequestId, Runtime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::deployment::{Deployment, raw_request_name};
use super::model::{Calls, Command, Contents, Item, Reply, Stamp};

const RAW_TIMEOUT: Duration = Duration::from_secs(5);
const RAW_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const RAW_ATTEMPTS: usize = 400;

/// One group or shard.
pub(crate) enum Part {
    Group(GroupClient<Calls>),
    Shard(Shard<Calls>),
    Raw { runtime: Runtime, group: String, peers: String },
}

impl Part {
    /// Returns a client that calls only `peers`.
    pub(crate) fn of_group(runtime: &Runtime, group: &str, peers: &str) -> Result<Self, BoxError> {
        if group == "raw" {
            let group = group.to_owned();
            return Ok(Self::Raw { runtime: runtime.clone(), group, peers: peers.to_owned() });
        }
        Ok(Self::Group(Client::new(runtime, peers)?.discovery(false).group(group)?))
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Reply, BoxError> {
        match self {
            Self::Group(group) => Ok(group.propose(command).await?),
            Self::Shard(shard) => Ok(shard.propose(command).await?),
            Self::Raw { runtime, group, peers } => {
                call_raw(runtime, group, peers, serde_json::to_vec(&command)?).await
            }
        }
    }

    /// Proposes with `id`, or else with a new ID. Returns that ID, unless the group has none.
    pub(crate) async fn propose_once(
        &self,
        id: Option<RequestId>,
        command: Command,
    ) -> Result<(Option<RequestId>, Reply), BoxError> {
        match self {
            Self::Group(group) => {
                let id = id.unwrap_or(group.new_request_id().await?);
                Ok((Some(id), group.propose_once(id, command).await?))
            }
            Self::Shard(shard) => {
                let id = id.unwrap_or(shard.new_request_id().await?);
                Ok((Some(id), shard.propose_once(id, command).await?))
            }
            Self::Raw { .. } => Ok((None, self.propose(command).await?)),
        }
    }

    pub(crate) async fn contents(&self) -> Result<Contents, BoxError> {
        match self {
            Self::Group(group) => Ok(group.query(()).await?),
            Self::Shard(shard) => Ok(shard.query(()).await?),
            Self::Raw { runtime, group, peers } => {
                call_raw(runtime, group, peers, Vec::new()).await
            }
        }
    }
}

/// Calls the members in turn, until one accepts the call.
async fn call_raw<T: DeserializeOwned>(
    runtime: &Runtime,
    group: &str,
    peers: &str,
    body: Vec<u8>,
) -> Result<T, BoxError> {
    for peer in peers.split(',').cycle().take(RAW_ATTEMPTS) {
        let request = UserMessage::new(raw_request_name(group), body.clone());
        match runtime.user_client().invoke(&peer.parse()?, request, RAW_TIMEOUT).await {
            Err(error) if error.is_not_sent() => {}
            // A member adds its handler after its port has opened.
            Err(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {}
            response => {
                if let Some(value) = serde_json::from_slice(&response?.body)? {
                    return Ok(value);
                }
            }
        }
        runtime.env().sleep(RAW_RETRY_INTERVAL).await;
    }
    Err(format!("no member of {group} accepts the call").into())
}

/// Everything that a deployment is known to hold.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Known {
    pub(crate) parts: Vec<KnownPart>,
    /// In a cluster, the shard of some keys.
    pub(crate) shards: BTreeMap<String, usize>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KnownPart {
    pub(crate) contents: Contents,
    /// The ID and the reply of the last [`command_with_id`].
    pub(crate) request: Option<(RequestId, Reply)>,
}

/// A retry of this command must return the first reply, and change nothing.
pub(crate) fn command_with_id() -> Command {
    Command::Increment("with an ID".to_owned())
}

/// All groups or shards of a deployment.
pub(crate) struct Service {
    pub(crate) parts: Vec<Part>,
    /// See [`Known::shards`].
    pub(crate) shards: BTreeMap<String, usize>,
}

impl Service {
    pub(crate) async fn connect(
        runtime: &Runtime,
        deployment: Deployment,
        peers: &str,
    ) -> Result<Self, BoxError> {
        if !deployment.is_cluster() {
            let groups = deployment.groups().iter();
            let parts = groups.map(|group| Part::of_group(runtime, group, peers));
            return Ok(Self { parts: parts.collect::<Result<_, _>>()?, shards: BTreeMap::new() });
        }
        let cluster = ClusterClient::<Calls>::connect_with(runtime, peers).await?;
        let keys = ["", "a", "b", "c", "d", "tea", "茶", "{a}b"];
        let shards = keys.map(|key| (key.to_owned(), cluster.shard_for(key).number())).into();
        Ok(Self { parts: cluster.shards().into_iter().map(Part::Shard).collect(), shards })
    }

    /// Sends the commands of `round` and `sql` to each part. Fails unless it then holds exactly its
    /// earlier contents, with the effects of those commands.
    pub(crate) async fn fill(&self, round: u16, sql: Option<&str>) -> Result<Known, BoxError> {
        let mut parts = Vec::new();
        for (number, part) in (0..).zip(&self.parts) {
            let commands = commands(round, number).chain(sql.map(|sql| Command::Sql(sql.into())));
            parts.push(fill_part(part, commands).await?);
        }
        Ok(Known { parts, shards: self.shards.clone() })
    }
}

/// Returns commands of every kind. Each part gets other items, so that a swap is noticed.
fn commands(round: u16, part: u16) -> impl Iterator<Item = Command> {
    let key = move |name| format!("{round}/{name}");
    let put = move |(number, name)| Command::Put {
        key: key(name),
        item: Item::numbered(round * 10 + part + number),
    };
    (0..).zip(["a", "b", "c", "d", "e", "a", "f", "g", "茶"]).map(put).chain([
        Command::Delete(key("b")),
        Command::DeleteRange(key("c"), Some(key("e"))),
        Command::DeleteRange(key("g"), None),
        put((9, "茶")),
        Command::Increment("rounds".to_owned()),
    ])
}

async fn fill_part(
    part: &Part,
    commands: impl Iterator<Item = Command>,
) -> Result<KnownPart, BoxError> {
    let mut expected = part.contents().await?;
    for command in commands {
        let reply = part.propose(command.clone()).await?;
        apply_acknowledged(&mut expected, command, reply);
    }
    let (id, reply) = part.propose_once(None, command_with_id()).await?;
    apply_acknowledged(&mut expected, command_with_id(), reply);

    let contents = part.contents().await?;
    assert_eq!(contents.items, expected.items);
    assert_eq!(contents.counters, expected.counters);
    Ok(KnownPart { contents, request: id.map(|id| (id, reply)) })
}

/// Applies a command to the caller's copy of the data, which must give the same reply.
pub(crate) fn apply_acknowledged(copy: &mut Contents, command: Command, reply: Reply) {
    let stamp =
        if let Reply::Stamp(stamp) = reply { stamp } else { Stamp { time_ms: 0, token: 0 } };
    assert_eq!(copy.apply(command, stamp), reply, "a write was lost or applied twice");
}
