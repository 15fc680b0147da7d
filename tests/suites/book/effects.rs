//! The samples of `docs/develop/commands.md#side-effects`.

use std::collections::BTreeSet;

use super::*;

use std::collections::BTreeMap;

use jraft_core::{App, AppHandle, ApplyContext, Rejection};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Shop {
    /// The unsent mails, each under the fencing token of its order.
    outbox: BTreeMap<u64, String>,
    /// The fencing token of the command that is being applied.
    token: u64,
}

#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    Order(String),
    Sent(u64),
}

impl App for Shop {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, command: Command) {
        match command {
            Command::Order(mail) => {
                self.outbox.insert(self.token, mail);
            }
            Command::Sent(id) => {
                self.outbox.remove(&id);
            }
        }
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.token = context.id.fencing_token();
    }
}

async fn send(id: u64, mail: &str) {
    println!("{id}: {mail}");
}

/// Runs on every member, alongside its server.
async fn send_mail(shop: AppHandle<Shop>) {
    shop.while_leading(|_term| async {
        let first_mail =
            |shop: &Shop| shop.outbox.first_key_value().map(|(id, mail)| (*id, mail.clone()));
        loop {
            let (id, mail) = match shop.wait_for(first_mail).await {
                Ok(first) => first,
                Err(Rejection::Timeout(_)) => continue, // this node may still be the leader
                Err(_) => return,
            };
            send(id, &mail).await;
            if let Err(error) = shop.propose(Command::Sent(id)).await {
                eprintln!("{error}"); // the mail stays in the outbox and is resent
            }
        }
    })
    .await;
}

#[tokio::test]
async fn leader_empties_the_outbox() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Shop>(&runtime).await;
    for member in &members {
        tokio::spawn(send_mail(member.handle().clone()));
    }
    let shop = members[0].handle();
    shop.propose(Command::Order("thank you".into())).await?;
    shop.wait_for(|shop| shop.outbox.is_empty().then_some(())).await?;
    Ok(runtime.shutdown().await?)
}

/// Places `count` orders, and returns how many of their mails are new to a receiver.
async fn deliver(shop: &AppHandle<Shop>, count: usize, seen: &mut BTreeSet<u64>) -> usize {
    for _ in 0..count {
        shop.propose(Command::Order("thank you".into())).await.unwrap();
    }
    let ids: Vec<u64> = shop.read(|shop| shop.outbox.keys().copied().collect()).await.unwrap();
    ids.into_iter().filter(|id| seen.insert(*id)).count()
}

#[tokio::test]
async fn receiver_discards_only_duplicates_after_restore() -> TestResult {
    let dir = tempfile::tempdir()?;
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let builder = |name: &str| {
        let builder = RaftGroupService::builder("shop", "a:1").initial_conf("a:1");
        builder.runtime(&runtime).data_dir(dir.path().join(name))
    };
    let mut seen = BTreeSet::new();
    let service = builder("first").start_app(Shop::default()).await?;
    assert_eq!(deliver(service.handle(), 5, &mut seen).await, 5);
    let backup = dir.path().join("backup");
    let target = jraft_core::backup::Target::create(&runtime, &backup).await?;
    target.download_group(&"shop".parse()?, &"a:1".parse()?).await?;
    target.complete().await?;
    assert_eq!(deliver(service.handle(), 100, &mut seen).await, 100);
    service.shutdown().await?;

    for name in ["restored", "restored again"] {
        let service = builder(name).recover_from(&backup).start_app(Shop::default()).await?;
        assert_eq!(deliver(service.handle(), 150, &mut seen).await, 150);
        service.shutdown().await?;
    }
    Ok(runtime.shutdown().await?)
}
