//! The outbox pattern: any member accepts orders, and the leader sends an email for each. Run these
//! in three terminals, from the repository root:
//!
//! ```sh
//! cargo run --example outbox -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox1
//! cargo run --example outbox -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox2
//! cargo run --example outbox -- 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox3
//! ```
//!
//! Type an order in any terminal, and the leader prints the email. If you kill the leader, the next
//! leader sends the remaining emails.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "examples print their results and are not node code"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::stdin;

use jraft_core::{App, AppHandle, ApplyContext, RaftGroupService, Rejection};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    /// The fencing token of the command being applied. Unlike a counter, it does not repeat after a
    /// restore from a backup.
    token: u64,
    /// Unsent emails, by the token of their order.
    outbox: BTreeMap<u64, String>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Order(String),
    Sent(u64),
}

impl App for Shop {
    type Command = Command;
    type Reply = ();

    // `apply` runs on every member, and again after a restart, so it must not send the email.
    fn apply(&mut self, command: Command) {
        match command {
            Command::Order(item) => {
                self.outbox.insert(self.token, format!("thank you for ordering {item}"));
            }
            Command::Sent(order) => {
                self.outbox.remove(&order);
            }
        }
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.token = context.id.fencing_token();
    }
}

/// Sends the emails in the outbox, and waits for more.
async fn send_emails(shop: &AppHandle<Shop>) {
    loop {
        // `wait_for` waits until `next_email` returns `Some` for the replicated state.
        let (order, text) = match shop.wait_for(next_email).await {
            Ok(email) => email,
            // This node may still be the leader, so it must keep sending.
            Err(Rejection::Timeout(_)) => continue,
            Err(_) => return,
        };
        // An email can be sent more than once: if the leader crashes before `Sent` commits, the
        // next leader sends it again. The receiver can deduplicate by the token.
        println!("email {order}: {text}");
        if let Err(error) = shop.propose(Command::Sent(order)).await {
            println!("email {order} stays in the outbox: {error}");
        }
    }
}

fn next_email(shop: &Shop) -> Option<(u64, String)> {
    shop.outbox.first_key_value().map(|(order, text)| (*order, text.clone()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, me, peers, data] = args.as_slice() else {
        return Err("arguments: ME PEERS DATA_DIR".into());
    };
    let service = RaftGroupService::builder("shop", me.as_str())
        .initial_conf(peers.as_str())
        .data_dir(data)
        .start_app(Shop::default())
        .await?;

    // Every member spawns this task, but it sends emails only while the member is the leader.
    let shop = service.handle().clone();
    tokio::spawn(async move {
        shop.while_leading(|_term| send_emails(&shop)).await;
    });

    for item in stdin().lines() {
        match service.handle().propose(Command::Order(item?)).await {
            Ok(()) => println!("ordered"),
            Err(error) => println!("{error}"),
        }
    }
    service.shutdown().await?;
    Ok(())
}
