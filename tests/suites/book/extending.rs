//! The samples of the extensions in `docs/develop/threads.md`.

use super::*;

mod request {
    use super::{Counter, TestResult};

    use jraft_core::rpc::{Access, UserMessage};
    use jraft_core::{RaftGroupService, Runtime, members::Endpoint};
    use std::time::Duration;

    #[tokio::test]
    async fn custom_request_is_served() -> TestResult {
        // Bound but not listening: reserves the port for the node.
        let reserved = tokio::net::TcpSocket::new_v4()?;
        reserved.set_reuseaddr(true)?;
        reserved.bind("0.0.0.0:0".parse()?)?;
        let free_address = format!("127.0.0.1:{}", reserved.local_addr()?.port());
        let address = free_address.as_str();

        let runtime = Runtime::new()?;
        let dir = tempfile::tempdir()?;
        let service = RaftGroupService::builder("demo", address)
            .initial_conf(address)
            .runtime(&runtime)
            .data_dir(dir.path())
            .start_app(Counter::default())
            .await?;
        service.on_request("demo.Increment", Access::Anyone, |counter, _request| async move {
            let total = counter.propose(1).await?;
            Ok(UserMessage::new("demo.Total", total.to_string()))
        })?;
        let endpoint: Endpoint = address.parse()?;
        let response = runtime
            .user_client()
            .invoke(&endpoint, UserMessage::new("demo.Increment", ""), Duration::from_secs(5))
            .await?;
        assert_eq!(&response.body[..], b"1");
        service.shutdown().await?;
        Ok(())
    }
}

#[cfg(unix)] // The sample uses Unix sockets.
mod transport {
    use super::{Counter, TestResult};

    use std::{io, path::PathBuf, sync::Arc, time::Duration};

    use jraft_core::rpc::{Accept, Accepted, Net, Stream};
    use jraft_core::{
        RaftGroupService, Runtime, admin::CliService, env::BoxFuture, members::Endpoint,
    };
    use tokio::net::{UnixListener, UnixStream};

    /// The address `a:1` is the socket `a:1` in this directory.
    struct UnixSockets(PathBuf);

    impl Net for UnixSockets {
        fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
            let path = self.0.join(to.to_string());
            Box::pin(async move { Ok(Box::new(UnixStream::connect(path).await?) as _) })
        }

        fn listen(&self, address: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
            let path = self.0.join(address.to_string());
            let port = address.port();
            Box::pin(async move {
                let listener = UnixListener::bind(path)?;
                Ok(Box::new(Socket { listener, port }) as _)
            })
        }
    }

    struct Socket {
        listener: UnixListener,
        port: i32,
    }

    impl Accept for Socket {
        fn port(&self) -> i32 {
            self.port
        }

        fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
            Box::pin(async {
                let (stream, _) = self.listener.accept().await?;
                Ok(Accepted { stream: Box::new(stream), from: "local".to_owned() })
            })
        }
    }

    #[tokio::test]
    async fn group_runs_over_unix_sockets() -> TestResult {
        let dir = tempfile::tempdir()?;
        let runtime =
            Runtime::builder().transport(Arc::new(UnixSockets(dir.path().into()))).build()?;
        let mut members = Vec::new();
        for me in ["a:1", "b:1", "c:1"] {
            let builder = RaftGroupService::builder("demo", me).initial_conf("a:1,b:1,c:1");
            members
                .push(builder.runtime(&runtime).in_memory().start_app(Counter::default()).await?);
        }
        let cli = CliService::new(&runtime);
        let group = "demo".parse()?;
        let conf = "a:1,b:1,c:1".parse()?;
        cli.wait_for_leader(&group, &conf, Duration::from_secs(60)).await?;
        assert_eq!(members[0].handle().propose(5).await?, 5);
        assert!(cli.check_hash(&group, &conf).await?.is_consistent());
        runtime.shutdown().await?;
        Ok(())
    }
}
