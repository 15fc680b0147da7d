//! Tests that values survive a real group and a remote client, or are refused.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use jraft_spi::message::SupportedVersions;
use jraft_spi::{ProblemKind, RaftError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::errors::Host;
use super::{TestHost, in_virtual_time};
use crate::app::codec::MAX_STATE_DEPTH;
use crate::app::codec::tests::samples;
use crate::app::{App, AppHandle};
use crate::client::{Api, Client, GroupClient};
use crate::error::Error;
use crate::memory::MemorySnapshotStorage;
use crate::service::{RaftGroupBuilder, RaftGroupService};
use crate::support::{faults, in_memory_runtime, in_real_time, runtime, sleep_ms, wait_until};

const THREE: &str = "a:1,b:1,c:1";

trait Item: Clone + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Item for T {}

/// Stores and returns each command. A query is answered with itself and the stored commands.
#[derive(Serialize, Deserialize)]
struct Echo<T>(Vec<T>);

impl<T: Item> App for Echo<T> {
    type Command = T;
    type Reply = T;

    fn apply(&mut self, command: T) -> T {
        self.0.push(command.clone());
        command
    }
}

struct EchoApi<T>(PhantomData<T>);

impl<T: Item> Api for EchoApi<T> {
    type Command = T;
    type Reply = T;
    type Query = T;
    type Answer = (T, Vec<T>);
}

async fn start<T: Item>(builder: RaftGroupBuilder) -> RaftGroupService<AppHandle<Echo<T>>> {
    let service = builder.start_app(Echo(Vec::<T>::new())).await.unwrap();
    service.serve::<EchoApi<T>>(|_, _| true, |echo, query| (query, echo.0.clone())).unwrap();
    service
}

/// Returns a client in a runtime of its own.
fn connect<P: Api>() -> GroupClient<P> {
    Client::new(&runtime(), "a:1").unwrap().group("g").unwrap()
}

type Nils = (Option<()>, Option<Option<String>>, Option<Value>);
const SOMES: Nils = (Some(()), Some(None), Some(Value::Null));
const NONES: Nils = (None, None, None);

#[test]
fn nested_options_survive_commands_replies_queries_and_restarts() {
    in_virtual_time(async {
        let host = Host::new();
        let mut members = Vec::new();
        for address in THREE.split(',') {
            members.push(start::<Nils>(host.builder(address, THREE)).await);
        }
        let client = connect::<EchoApi<Nils>>();
        // These are the first calls of the group.
        let id = members[1].handle().new_request_id();
        let first =
            tokio::join!(members[1].handle().propose_once(id, SOMES), client.propose(SOMES));
        assert_eq!((first.0.unwrap(), first.1.unwrap()), (SOMES, SOMES));

        members[2].handle().propose(NONES).await.unwrap();
        let stored = vec![SOMES, SOMES, NONES];
        assert_eq!(client.query(SOMES).await.unwrap(), (SOMES, stored.clone()));
        members[2].node().snapshot().await.unwrap();
        members.pop().unwrap().shutdown().await.unwrap();
        let restarted = start::<Nils>(host.builder("c:1", THREE)).await;
        assert_eq!(restarted.handle().read(|echo| echo.0.clone()).await.unwrap(), stored);
        assert_eq!(restarted.handle().propose_once(id, SOMES).await.unwrap(), SOMES);
    });
}

/// Replies with `Some(())` to the command `true`, which itself needs no marks.
#[derive(Serialize, Deserialize)]
struct Flag(Option<()>);

impl App for Flag {
    type Command = bool;
    type Reply = Option<()>;

    fn apply(&mut self, is_set: bool) -> Option<()> {
        self.0 = is_set.then_some(());
        self.0
    }
}

#[test]
fn first_reply_of_a_new_group_keeps_its_some() {
    in_virtual_time(async {
        let host = TestHost::new();
        let mut members = Vec::new();
        for address in THREE.split(',') {
            members.push(host.builder(address, THREE).start_app(Flag(None)).await.unwrap());
        }
        assert_eq!(members[0].handle().propose(true).await.unwrap(), Some(()));
    });
}

fn limit_protocol(builder: RaftGroupBuilder, limit: &Arc<AtomicU32>) -> RaftGroupBuilder {
    let limit = Arc::clone(limit);
    builder.limit_versions(move || SupportedVersions::from_numbers(limit.load(Ordering::SeqCst), 1))
}

#[test]
fn marked_command_is_rejected_until_the_log_records_its_version() {
    in_virtual_time(async {
        let host = TestHost::new();
        let limit = Arc::new(AtomicU32::new(2));
        let conf = "a:1,b:1/learner";
        let leader = start::<Nils>(limit_protocol(host.builder("a:1", conf), &limit)).await;
        let learner = start::<Nils>(host.builder("b:1", conf)).await;
        let client = connect::<EchoApi<Nils>>();
        let results = [
            leader.handle().propose(SOMES).await,
            learner.handle().propose(SOMES).await,
            client.propose(SOMES).await,
        ];
        for error in results.map(Result::unwrap_err) {
            assert!(error.is_rejected() && error.status().is(RaftError::EVERSION), "{error}");
            assert!(error.to_string().contains("needs protocol version 3"), "{error}");
        }
        assert_eq!(client.propose(NONES).await.unwrap(), NONES);
        assert_eq!(client.query(SOMES).await.unwrap(), (SOMES, vec![NONES]));

        limit.store(3, Ordering::SeqCst);
        assert_eq!(client.propose(SOMES).await.unwrap(), SOMES);
    });
}

#[test]
fn marked_command_names_the_member_that_has_never_run() {
    in_virtual_time(async {
        let host = TestHost::new();
        let leader = start::<Nils>(host.builder("a:1", "a:1,b:1/learner")).await;
        let error = leader.handle().propose(SOMES).await.unwrap_err();
        assert!(error.to_string().contains("b:1 has not reported its version"), "{error}");
        assert_eq!(leader.handle().propose(NONES).await.unwrap(), NONES);
    });
}

#[test]
fn marked_reply_and_state_are_refused_until_the_log_records_their_version() {
    in_virtual_time(async {
        let host = Host::new();
        let limit = Arc::new(AtomicU32::new(2));
        let builder = limit_protocol(host.builder("a:1", "a:1"), &limit);
        let service = builder.start_app(Flag(None)).await.unwrap();
        let error = service.handle().propose(true).await.unwrap_err();
        assert!(matches!(error, Error::ReplyUnavailable { .. }), "{error}");
        let snapshot = service.node().snapshot().await.unwrap_err().to_string();
        for text in [error.to_string(), snapshot, faults(service.node(), ProblemKind::SaveStalled)]
        {
            assert!(text.contains("needs protocol version 3"), "{text}");
        }

        limit.store(3, Ordering::SeqCst);
        wait_until(|| service.node().report().active_protocol_version == 3).await;
        assert_eq!(service.handle().propose(true).await.unwrap(), Some(()));
        sleep_ms(60_000).await;
        service.node().snapshot().await.unwrap();
        assert_eq!(faults(service.node(), ProblemKind::SaveStalled), "");
    });
}

samples! {
    #[serde(tag = "type")]
    enum Old { Invite { email: Option<String> } }
    #[serde(tag = "type")]
    enum Renamed { Invite { address: Option<String> } }
    #[serde(tag = "type")]
    enum Aliased { Invite { #[serde(alias = "email")] address: Option<String> } }
}

#[test]
fn renamed_field_of_a_tagged_enum_is_refused_unless_it_has_an_alias() {
    in_virtual_time(async {
        let host = Host::new();
        let address = || Some("ann@example.com".to_owned());
        // Without a snapshot at the shutdown, the next release must decode the command.
        let builder = host.builder("a:1", "a:1");
        let old = start::<Old>(builder.configure(|options| options.shutdown_timeout_ms = 0)).await;
        let client = connect::<EchoApi<Renamed>>();
        let error = client.propose(Renamed::Invite { address: address() }).await.unwrap_err();
        assert!(error.status().is(RaftError::EVERSION), "{error}");
        assert!(error.to_string().contains("unknown field `address`"), "{error}");
        old.handle().propose(Old::Invite { email: address() }).await.unwrap();
        drop(old.shutdown().await);

        let renamed = start::<Renamed>(host.builder("a:1", "a:1")).await;
        wait_until(|| renamed.node().status().halted.is_some()).await;
        let reason = faults(renamed.node(), ProblemKind::Halted);
        assert!(reason.contains("unknown field `email`"), "{reason}");
        drop(renamed.shutdown().await);

        let aliased = start::<Aliased>(host.builder("a:1", "a:1")).await;
        let stored = aliased.handle().read(|echo| echo.0.clone()).await.unwrap();
        assert_eq!(stored, [Aliased::Invite { address: address() }]);
        aliased.node().snapshot().await.unwrap();
        aliased.shutdown().await.unwrap();

        let result = host.builder("a:1", "a:1").start_app(Echo(Vec::<Old>::new())).await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("unknown field `address`"), "{error}");
    });
}

samples! {
    /// A chain with one level per link. Serde buffers it, and each link has several fields and
    /// wrappers, so that it needs much stack.
    #[serde(tag = "type")]
    enum Link {
        End,
        Next { name: String, size: Option<u64>, flag: Option<()>, next: Option<Wrapper> },
    }
    struct Wrapper(Box<Link>);
}

impl Link {
    fn with_depth(depth: u16) -> Self {
        (1..depth).fold(Self::End, |link, _| {
            let next = Some(Wrapper(Box::new(link)));
            Self::Next { name: String::new(), size: None, flag: Some(()), next }
        })
    }

    fn depth(&self) -> usize {
        let links = std::iter::successors(Some(self), |link| match link {
            Self::Next { next: Some(Wrapper(next)), .. } => Some(next),
            _ => None,
        });
        links.count()
    }
}

/// A command sets the depth of the state, and gets a reply of the same depth.
impl App for Link {
    type Command = u16;
    type Reply = Self;

    fn apply(&mut self, depth: u16) -> Self {
        *self = Self::with_depth(depth);
        Self::with_depth(depth)
    }
}

impl Api for Link {
    type Command = u16;
    type Reply = Self;
    type Query = Self;
    type Answer = usize;
}

#[test]
fn state_at_the_depth_limit_loads_and_a_deeper_one_is_reported() {
    // Uses real time, so that the library's own threads encode and decode.
    in_real_time(async {
        let host = Host::on(TestHost { runtime: in_memory_runtime() });
        let restart = async || {
            let service = host.builder("a:1", "a:1").start_app(Link::End).await.unwrap();
            service.serve::<Link>(|_, _| true, |_, query| query.depth()).unwrap();
            service
        };
        let service = restart().await;
        let client = Client::new(&in_memory_runtime(), "a:1").unwrap().group::<Link>("g").unwrap();
        assert_eq!(client.propose(128).await.unwrap().depth(), 128);
        assert_eq!(client.query(Link::with_depth(128)).await.unwrap(), 128);
        let query = client.query(Link::with_depth(129)).await.unwrap_err().to_string();
        let reply = client.propose(MAX_STATE_DEPTH).await.unwrap_err().to_string();
        for error in [query, reply] {
            assert!(error.contains("nested more than 128 levels deep"), "{error}");
        }
        service.node().snapshot().await.unwrap();
        service.shutdown().await.unwrap();

        for (depth, previous) in [(MAX_STATE_DEPTH + 1, MAX_STATE_DEPTH), (8000, 1024)] {
            let service = restart().await;
            assert_eq!(service.handle().read(Link::depth).await.unwrap(), usize::from(previous));
            service.handle().propose(depth).await.unwrap_err();
            let error = service.node().snapshot().await.unwrap_err().to_string();
            for text in [error, faults(service.node(), ProblemKind::SaveStalled)] {
                assert!(text.contains("nested more than 1023 levels deep"), "{text}");
            }
            // The last handle drops the state on this thread.
            if depth == 8000 {
                service.handle().propose(1).await.unwrap();
            }
            service.shutdown().await.unwrap();
        }
    });
}

#[test]
fn initial_state_may_need_marks() {
    in_virtual_time(async {
        let host = TestHost::new();
        let builder = host.builder("a:1", THREE).snapshot_storage(MemorySnapshotStorage::new());
        let service = builder.start_app(Echo(vec![Some(())])).await.unwrap();
        assert!(!service.node().report().has_fault(ProblemKind::SaveStalled));
        host.runtime.shutdown().await.unwrap();
    });
}
