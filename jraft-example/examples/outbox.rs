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

use std::{collections::BTreeMap, env::args, error::Error, io::stdin};

use jraft_core::{App, AppHandle, RaftGroupService, Rejection};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    orders: u64,
    /// Unsent emails, by order number.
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
                self.orders += 1;
                self.outbox.insert(self.orders, format!("thank you for ordering {item}"));
            }
            Command::Sent(order) => drop(self.outbox.remove(&order)),
        }
    }
}

/// Sends pending emails. Spawned on every member, but active only on the leader.
async fn send_emails(shop: AppHandle<Shop>) {
    let send_all = |_term| async {
        loop {
            // `wait_for` waits until `next_email` returns `Some` for the replicated state.
            let (order, text) = match shop.wait_for(next_email).await {
                Ok(email) => email,
                // This node may still be the leader, so it must keep sending.
                Err(Rejection::Timeout(_)) => continue,
                Err(_) => return,
            };
            // An email can be sent more than once: if the leader crashes before `Sent` commits, the
            // next leader sends it again. The receiver can deduplicate by order number.
            println!("email {order}: {text}");
            if let Err(error) = shop.propose(Command::Sent(order)).await {
                println!("email {order} stays in the outbox: {error}");
            }
        }
    };
    shop.while_leading(send_all).await;
}

fn next_email(shop: &Shop) -> Option<(u64, String)> {
    shop.outbox.first_key_value().map(|(order, text)| (*order, text.clone()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] =
        args().collect::<Vec<_>>().try_into().map_err(|_| "arguments: ME PEERS DATA_DIR")?;
    let builder = RaftGroupService::builder("shop", me).initial_conf(peers).data_dir(data);
    let service = builder.start_app(Shop::default()).await?;
    tokio::spawn(send_emails(service.handle().clone()));
    for item in stdin().lines() {
        match service.handle().propose(Command::Order(item?)).await {
            Ok(()) => println!("ordered"),
            Err(error) => println!("{error}"),
        }
    }
    service.shutdown().await?;
    Ok(())
}
