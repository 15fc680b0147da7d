//! A backup that has to wait says why.

use std::sync::Arc;

use jraft_core::backup::Target;
use jraft_core::{App, RaftGroupService};
use jraft_test_support::logs::Messages;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::support::{blocking_runtime_with_log, in_virtual_time, sleep_ms, test_options};

#[derive(Serialize, Deserialize)]
struct Blob(String);

impl App for Blob {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

#[test]
fn backup_warns_within_seconds_that_it_has_no_source_or_has_lost_it() {
    in_virtual_time(async {
        let (messages, dir) = (Messages::default(), tempfile::tempdir().unwrap());
        let tool = blocking_runtime_with_log(messages.logger());
        let has_started = Arc::new(Notify::new());
        let first_chunk = Arc::clone(&has_started);
        let target = Target::create(&tool, dir.path().join("backup")).await.unwrap();
        let target = target.on_bytes(Arc::new(move |_| first_chunk.notify_one()));
        let (group, conf) = ("g".parse().unwrap(), "a:1,b:1".parse().unwrap());

        let operate = async {
            sleep_ms(5000).await;
            assert_eq!(messages.containing("the backup cannot start yet").len(), 1);

            let runtime = blocking_runtime_with_log(Messages::default().logger());
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).data_dir(dir.path().join("data"));
            let state = Blob("x".repeat(8 << 20));
            let _member = builder.options(test_options()).start_app(state).await.unwrap();
            has_started.notified().await;
            runtime.shutdown().await.unwrap();
            sleep_ms(10_000).await;
            assert_eq!(messages.containing("the source of the backup does not respond").len(), 1);
        };
        tokio::select! {
            biased;
            () = operate => {}
            result = target.download_group(&group, &conf) => panic!("{result:?}"),
        }
    });
}
