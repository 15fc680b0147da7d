//! The samples of `docs/develop/commands.md#side-effects`.

use super::*;

use std::collections::BTreeMap;

use jraft_core::{App, AppHandle, Rejection};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Shop {
    /// Keyed by sequence number, since two mails may have the same text.
    outbox: BTreeMap<u64, String>,
    last_number: u64,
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
                self.last_number += 1;
                self.outbox.insert(self.last_number, mail);
            }
            Command::Sent(number) => {
                self.outbox.remove(&number);
            }
        }
    }
}

async fn send(number: u64, mail: &str) {
    println!("{number}: {mail}");
}

/// Runs on every member, alongside its server.
async fn send_mail(shop: AppHandle<Shop>) {
    shop.while_leading(|_term| async {
        let first_mail = |shop: &Shop| {
            shop.outbox.first_key_value().map(|(number, mail)| (*number, mail.clone()))
        };
        loop {
            let (number, mail) = match shop.wait_for(first_mail).await {
                Ok(first) => first,
                Err(Rejection::Timeout(_)) => continue, // this node may still be the leader
                Err(_) => return,
            };
            send(number, &mail).await;
            if let Err(error) = shop.propose(Command::Sent(number)).await {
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
