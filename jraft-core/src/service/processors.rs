//! Handling of application-defined RPCs: the registry of a listener's request processors, and a
//! processor that wraps a closure.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Status;
use jraft_spi::env::Env;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserProcessors, UserRequest};
use rustc_hash::FxHashMap;

use crate::sync::RwLock;

/// The processors of one listener, by request name.
#[derive(Default)]
pub(super) struct Registry {
    processors: RwLock<FxHashMap<String, Arc<dyn UserProcessor>>>,
    /// The processors that all listeners of the runtime serve.
    shared: Option<Arc<Self>>,
}

impl Registry {
    /// Creates an empty registry that also finds the processors in `shared`.
    pub(super) fn with_shared(shared: &Arc<Self>) -> Self {
        Self { processors: RwLock::default(), shared: Some(Arc::clone(shared)) }
    }

    fn find_shared(&self, name: &str) -> Option<Arc<dyn UserProcessor>> {
        self.shared.as_ref()?.find(name)
    }

    pub(super) fn clear(&self) {
        // A processor's destructor is application code, so it runs after the lock is released.
        let processors = std::mem::take(&mut *self.processors.write());
        drop(processors);
    }

    /// Registers all processors or none. Fails with the first duplicate name.
    pub(super) fn add(&self, processors: &[Arc<dyn UserProcessor>]) -> Result<(), String> {
        let mut registered = self.processors.write();
        let mut names: Vec<&str> =
            processors.iter().map(|processor| processor.request_name()).collect();
        names.sort_unstable();
        let repeated_name = names.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        let is_registered =
            |name: &&str| registered.contains_key(*name) || self.find_shared(name).is_some();
        let registered_name = names.iter().copied().find(is_registered);
        if let Some(name) = repeated_name.or(registered_name) {
            return Err(name.to_owned());
        }
        for processor in processors {
            registered.insert(processor.request_name().to_owned(), Arc::clone(processor));
        }
        Ok(())
    }

    pub(super) fn remove(&self, names: &[String]) {
        let mut registered = self.processors.write();
        for name in names {
            registered.remove(name);
        }
    }
}

impl UserProcessors for Registry {
    fn find(&self, name: &str) -> Option<Arc<dyn UserProcessor>> {
        let processor = self.processors.read().get(name).cloned();
        processor.or_else(|| self.find_shared(name))
    }

    fn names(&self) -> Vec<String> {
        let mut names = self.shared.as_ref().map(|shared| shared.names()).unwrap_or_default();
        names.extend(self.processors.read().keys().cloned());
        names.sort_unstable();
        names
    }
}

/// A processor that runs an async closure on the event loop.
pub(super) struct FnProcessor<F> {
    name: Arc<str>,
    access: Access,
    env: Env,
    handler: Arc<F>,
}

/// A warning is logged if one poll of a handler takes at least this long, because the handler then
/// delays the heartbeats of the nodes on the same event loop.
const SLOW_POLL_THRESHOLD: Duration = Duration::from_secs(1);

impl<F> FnProcessor<F> {
    pub(super) fn new(name: String, access: Access, env: Env, handler: F) -> Self {
        Self { name: name.into(), access, env, handler: Arc::new(handler) }
    }
}

impl<F, A> UserProcessor for FnProcessor<F>
where
    F: Fn(UserRequest) -> A + Send + Sync + 'static,
    A: Future<Output = Result<UserMessage, Status>> + Send + 'static,
{
    fn request_name(&self) -> &str {
        &self.name
    }

    fn access(&self) -> Access {
        self.access
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let handler = Arc::clone(&self.handler);
        let name = Arc::clone(&self.name);
        let env = self.env.clone();
        let mut response = Box::pin(async move { reply.send(handler(request).await) });
        let timed_task = poll_fn(move |context| {
            let start = env.clock.now();
            let poll_result = response.as_mut().poll(context);
            let elapsed = env.clock.now().since(start);
            if elapsed >= SLOW_POLL_THRESHOLD {
                slog::warn!(
                    env.log,
                    "the handler of request {:?} blocked the event loop for {:?}, stalling \
                     all its nodes",
                    name,
                    elapsed
                );
            }
            poll_result
        });
        self.env.spawn_on_loop("user request", timed_task);
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::channel;
    use std::time::SystemTime;

    use jraft_spi::env::{BoxFuture, Clock, MonoTime, ready};

    use super::*;
    use crate::service::logging::logger::tests::callback_logger;
    use crate::service::runtime::os_env::LoopThread;
    use crate::sync::Mutex;

    /// Advances by two seconds on every read.
    #[derive(Default)]
    struct JumpingClock(AtomicU64);

    impl Clock for JumpingClock {
        fn now(&self) -> MonoTime {
            MonoTime::from_nanos(self.0.fetch_add(2_000_000_000, Ordering::Relaxed))
        }

        fn wall(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH
        }

        fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
            ready(())
        }
    }

    #[test]
    fn logs_handler_that_blocks_event_loop() {
        let (sender, lines) = channel();
        let sender = Mutex::new(sender);
        let log = callback_logger(move |line| sender.lock().send(line).unwrap_or_default());
        let thread = LoopThread::start(0, &log).unwrap();
        let mut env = thread.env.clone();
        env.clock = Arc::new(JumpingClock::default());
        let slow_handler = |_| ready(Ok(UserMessage::new("slow", "")));
        let processor = FnProcessor::new("slow".to_owned(), Access::Anyone, env, slow_handler);
        let (sender, response) = channel();
        let reply = Replier::new(move |response| sender.send(response).unwrap());
        processor.handle(UserRequest::new("".into()), reply);
        response.recv().unwrap().unwrap();
        let line = lines.recv().unwrap();
        assert!(line.contains("\"slow\" blocked the event loop for 2s"), "{line}");
    }
}
