//! The samples of `docs/develop/threads.md#async-code`.

mod database {

    use jraft_core::task::Task;
    use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine, memory::Network};
    use std::time::Duration;
    use tokio::runtime::Handle;

    async fn insert(row: &[u8]) -> anyhow::Result<usize> {
        tokio::time::sleep(Duration::from_millis(1)).await; // in place of a query
        Ok(row.len())
    }

    struct Table(Handle);

    impl StateMachine for Table {
        fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
            for entry in entries {
                let bytes = self.0.block_on(insert(&entry.data()[..]))?;
                entry.reply(bytes);
            }
            Ok(())
        }
    }

    #[tokio::main]
    async fn main() -> anyhow::Result<()> {
        let builder = RaftGroupService::builder("table", "a:1").initial_conf("a:1");
        let runtime = jraft_core::Runtime::builder().in_memory(&Network::new()).build()?;
        let service = builder.runtime(&runtime).in_memory().start(Table(Handle::current())).await?;
        service.node().wait_for_leader(Duration::from_secs(10)).await?;
        service.node().apply(Task::new("first"))?;
        assert_eq!(service.node().propose::<usize>("second").await?, 6);
        Ok(service.shutdown().await?)
    }

    #[test]
    fn program_succeeds() {
        main().unwrap();
    }
}

mod handler {

    use jraft_core::rpc::{Access, UserMessage};
    use jraft_core::{RaftError, Runtime, Status};

    #[tokio::main]
    async fn main() -> anyhow::Result<()> {
        let runtime = Runtime::new()?;
        let app = tokio::runtime::Handle::current();
        runtime.on_request("sum", Access::Anyone, move |_, request| {
            let sum =
                app.spawn_blocking(move || request.body.iter().map(|&byte| u64::from(byte)).sum());
            async move {
                let sum: u64 = sum
                    .await
                    .map_err(|error| Status::new(RaftError::EINTERNAL, error.to_string()))?;
                Ok(UserMessage::new("sum", sum.to_string()))
            }
        })?;
        Ok(())
    }

    #[test]
    fn program_succeeds() {
        main().unwrap();
    }
}
