//! What an operator learns about the slow, stuck and incompatible calls of an `App`.

use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_core::client::{Api, Client};
use jraft_core::status::{CallKind, MetricsLevel};
use jraft_core::{App, AppHandle, ApplyContext, Error, RaftError, RaftGroupService, Runtime};
use jraft_test_support::logs::Messages;
use serde::{Deserialize, Serialize};

use crate::support::{
    block, blocking_runtime_with_log, in_virtual_time, runtime, runtime_builder, sleep_ms,
    test_options, wait_until,
};

const ODD_NAME: &str = "<script>\"a\"\\\nb";

#[derive(Default, Serialize, Deserialize)]
struct Sleeper {
    /// How long the next `on_time` takes.
    on_time_ms: u64,
    #[serde(skip)]
    runtime: Option<Runtime>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Quick,
    Sleep(u64),
    SleepInOnTime(u64),
    Panic,
    #[serde(rename = "<script>\"a\"\\\nb")]
    Odd(u64),
}

#[derive(Serialize, Deserialize)]
enum Query {
    Total,
}

impl Sleeper {
    /// Blocks the state machine's worker in virtual time.
    fn sleep(&self, millis: u64) {
        if millis > 0 {
            let env = self.runtime.as_ref().unwrap().env();
            block(env.sleep(std::time::Duration::from_millis(millis)));
        }
    }
}

impl App for Sleeper {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, command: Command) {
        match command {
            Command::Quick => {}
            Command::Sleep(millis) | Command::Odd(millis) => self.sleep(millis),
            Command::SleepInOnTime(millis) => self.on_time_ms = millis,
            Command::Panic => panic!("injected panic"),
        }
    }

    fn on_time(&mut self, _: &ApplyContext) {
        let millis = std::mem::take(&mut self.on_time_ms);
        self.sleep(millis);
    }
}

impl Api for Sleeper {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = ();
}

type Service = RaftGroupService<AppHandle<Sleeper>>;

async fn start(runtime: &Runtime, group: &str) -> Service {
    let builder = RaftGroupService::builder(group, "a:1").initial_conf("a:1");
    let builder = builder.runtime(runtime).in_memory().options(test_options());
    let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
    let service = builder.start_app(Sleeper { on_time_ms: 0, runtime: Some(runtime.clone()) });
    let service = service.await.unwrap();
    service.serve::<Sleeper>(|_, _| true, |_, _| ()).unwrap();
    service
}

async fn start_with_log() -> (Runtime, Service, Messages) {
    let messages = Messages::default();
    let runtime = blocking_runtime_with_log(messages.logger());
    let service = start(&runtime, "g").await;
    (runtime, service, messages)
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in {text}");
}

#[test]
fn slow_command_and_slow_on_time_are_reported_under_their_own_names() {
    in_virtual_time(async {
        let (_runtime, service, messages) = start_with_log().await;
        for command in [Command::Sleep(900), Command::SleepInOnTime(300), Command::Quick] {
            service.handle().propose(command).await.unwrap();
        }
        let calls = service.node().metrics().calls;
        let slowest =
            calls.slowest.iter().map(|call| (call.kind, &*call.name, call.duration_us / 100_000));
        let expected = [(CallKind::Command, "Sleep", 9), (CallKind::Command, "on_time", 3)];
        assert_eq!(slowest.collect::<Vec<_>>(), expected);
        assert_eq!(calls.commands.keys().collect::<Vec<_>>(), ["Quick", "Sleep", "SleepInOnTime"]);
        assert!(calls.commands["Quick"].sum().is_zero());
        assert_contains(&messages.with_fields("slow command")[0], "name=Sleep");
    });
}

#[test]
fn each_read_is_counted_once_under_its_function_or_variant() {
    async fn read_in_each_way(handle: &AppHandle<Sleeper>) {
        handle.read(|_| ()).await.unwrap();
        handle.try_read(|_| u8::try_from(300)).await.unwrap_err();
        handle.read_local(|_| ()).await.unwrap();
        handle.read_after(handle.node().status().applied, |_| ()).await.unwrap();
    }

    in_virtual_time(async {
        let runtime = runtime();
        let service = start(&runtime, "g").await;
        read_in_each_way(service.handle()).await;
        service.handle().wait_for(|_| Some(())).await.unwrap();
        let client = Client::new(&runtime, "a:1").unwrap().group::<Sleeper>("g").unwrap();
        client.query(Query::Total).await.unwrap();

        let reads = service.node().metrics().calls.reads;
        let counts =
            reads.iter().map(|(name, reads)| (name.rsplit("::").next().unwrap(), reads.count()));
        assert_eq!(
            counts.collect::<Vec<_>>(),
            [("Total", 1), ("read_in_each_way", 4), ("wait_for", 1)]
        );
    });
}

#[test]
fn name_with_markup_quotes_and_newline_stays_text() {
    in_virtual_time(async {
        let (runtime, service, messages) = start_with_log().await;
        service.handle().propose(Command::Odd(6500)).await.unwrap();
        assert_eq!(service.node().metrics().calls.slowest[0].name, ODD_NAME);

        let text = runtime.prometheus_text();
        assert_contains(&text, r#"name="<script>\"a\"\\\nb"} 1"#);
        let is_valid =
            |line: &str| ["#", "jraft_", "process_"].iter().any(|start| line.starts_with(start));
        assert!(text.lines().all(is_valid), "{text}");
        for message in ["slow command", "a command is still running"] {
            assert_contains(&messages.with_fields(message)[0], r#"name=<script>"a"\ b"#);
        }
    });
}

#[test]
fn totals_add_the_calls_of_running_and_stopped_groups() {
    in_virtual_time(async {
        let runtime = runtime_builder().metrics(MetricsLevel::Totals).build().unwrap();
        let first = start(&runtime, "first").await;
        let second = start(&runtime, "second").await;
        for service in [&first, &second] {
            service.handle().propose(Command::Quick).await.unwrap();
            service.handle().wait_for(|_| Some(())).await.unwrap();
        }
        first.shutdown().await.unwrap();
        let text = runtime.prometheus_text();
        assert_contains(&text, "jraft_command_seconds_count{node=\"a:1\",name=\"Quick\"} 2\n");
        assert_contains(&text, "jraft_read_seconds_count{node=\"a:1\",name=\"wait_for\"} 2\n");
    });
}

#[test]
fn stuck_call_is_logged_with_the_name_that_the_application_knows() {
    in_virtual_time(async {
        let (_runtime, service, messages) = start_with_log().await;
        for command in [Command::Sleep(6500), Command::SleepInOnTime(6500), Command::Quick] {
            service.handle().propose(command).await.unwrap();
            sleep_ms(1500).await;
        }
        assert_contains(&messages.with_fields("a command is still running")[0], "name=Sleep");
        assert_contains(&messages.with_fields("a method of the application")[0], "method=on_time");
        let read = service.handle().wait_for(|app| {
            app.sleep(6500);
            Some(())
        });
        read.await.unwrap();
        assert_contains(&messages.with_fields("a read is still running")[0], "name=wait_for");
        assert_eq!(messages.containing("deadlocks"), [""; 0]);

        let _stuck = service.handle().propose(Command::Sleep(100_000));
        sleep_ms(1000).await;
        let error = service.shutdown().await.unwrap_err();
        assert_contains(error.message(), "blocked in the command `Sleep`");
    });
}

#[test]
fn panic_names_the_method_that_the_application_has() {
    in_virtual_time(async {
        let service = start(&runtime(), "g").await;
        service.handle().propose(Command::Panic).await.unwrap_err();
        wait_until(|| service.node().status().halted.is_some()).await;
        let reason = service.node().status().halted.unwrap().reason;
        assert_contains(reason.message(), " apply panicked");
        assert_eq!(service.node().metrics().calls.commands["Panic"].count(), 1);
    });
}

/// The `Api` of a client whose types are newer than those of [`Sleeper`], or just wrong.
struct OtherApi;

#[derive(Serialize, Deserialize)]
enum OtherCall {
    Added,
    Sleep(String),
}

impl Api for OtherApi {
    type Command = OtherCall;
    type Reply = ();
    type Query = OtherCall;
    type Answer = ();
}

#[test]
fn call_of_newer_client_can_be_retried_later() {
    in_virtual_time(async {
        let runtime = runtime();
        let _service = start(&runtime, "g").await;
        let client = Client::new(&runtime, "a:1").unwrap().group::<OtherApi>("g").unwrap();
        let started_at = runtime.env().clock.now();
        let command = client.propose(OtherCall::Added).await.unwrap_err();
        let query = Error::from(client.query(OtherCall::Added).await.unwrap_err());
        for error in [command, query] {
            assert!(error.status().is(RaftError::EVERSION), "{error}");
            assert_eq!(error.http_status(), 503);
            assert_contains(
                &error.to_string(),
                "rejected: the client and the member run different versions",
            );
        }
        assert!(
            runtime.env().clock.now().since(started_at).as_secs() < 3,
            "the client has retried"
        );

        let wrong_type = client.propose(OtherCall::Sleep("long".to_owned())).await.unwrap_err();
        assert_eq!(wrong_type.http_status(), 400, "{wrong_type}");
    });
}

#[test]
fn member_decodes_remote_command_once_before_it_applies_that() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);

    #[derive(Serialize, Deserialize)]
    #[serde(from = "u8")]
    struct Counted(u8);

    impl From<u8> for Counted {
        fn from(value: u8) -> Self {
            DECODED.fetch_add(1, Ordering::Relaxed);
            Self(value)
        }
    }

    #[derive(Serialize, Deserialize)]
    struct Sink;

    impl App for Sink {
        type Command = Counted;
        type Reply = ();

        fn apply(&mut self, _: Counted) {}
    }

    /// The member's own types, or those of a client that counts nothing.
    struct SinkApi<C>(C);

    impl<C: Serialize + serde::de::DeserializeOwned + Send + 'static> Api for SinkApi<C> {
        type Command = C;
        type Reply = ();
        type Query = ();
        type Answer = ();
    }

    in_virtual_time(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let service = builder.runtime(&runtime).in_memory().start_app(Sink).await.unwrap();
        service.serve::<SinkApi<Counted>>(|_, _| true, |_, ()| ()).unwrap();
        let client = Client::new(&runtime, "a:1").unwrap().group::<SinkApi<u8>>("g").unwrap();
        client.propose(1).await.unwrap();
        assert_eq!(DECODED.load(Ordering::Relaxed), 2);
    });
}
