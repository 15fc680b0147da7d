//! Orders come in at any member, and the leader sends a mail for each one. Three terminals, from the root of the repository:
//!
//! ```sh
//! cargo run --example outbox -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox1
//! cargo run --example outbox -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox2
//! cargo run --example outbox -- 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/outbox3
//! ```
//!
//! Type what you order in any of them. The leader prints the mail. Kill it: another member leads, and sends what is left.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "an example shows what it does, and is no part of a node"
)]

use std::{collections::BTreeMap, env::args, error::Error, io::stdin};

use jraft_core::{App, AppHandle, RaftGroupService};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    orders: u64,
    /// Mails that nobody has sent yet, by the number of the order.
    outbox: BTreeMap<u64, String>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Order(String),
    Sent(u64),
}

impl App for Shop {
    type Cmd = Command;
    type Out = ();

    // Every member applies each command, and again after a restart. So `apply` sends nothing itself.
    fn apply(&mut self, command: Command) {
        match command {
            Command::Order(goods) => {
                self.orders += 1;
                self.outbox.insert(self.orders, format!("thank you for ordering {goods}"));
            }
            Command::Sent(order) => drop(self.outbox.remove(&order)),
        }
    }
}

/// Runs on every member, and does something on the leader only.
async fn send_mails(shop: AppHandle<Shop>) {
    let send_all = |_term| async {
        while let Ok((order, text)) = shop.wait_for(next_mail).await {
            // If the leader dies between these two lines, the next one sends the mail again. The number tells the receiver.
            println!("mail {order}: {text}");
            if let Err(error) = shop.propose(Command::Sent(order)).await {
                println!("mail {order} stays in the outbox: {error}");
            }
        }
    };
    shop.while_leading(send_all).await;
}

fn next_mail(shop: &Shop) -> Option<(u64, String)> {
    shop.outbox.first_key_value().map(|(order, text)| (*order, text.clone()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] =
        args().collect::<Vec<_>>().try_into().map_err(|_| "arguments: ME PEERS DATA_DIR")?;
    let builder = RaftGroupService::builder("shop", me).initial_conf(peers).data_dir(data);
    let service = builder.start_app(Shop::default()).await?;
    tokio::spawn(send_mails(service.handle().clone()));
    for goods in stdin().lines() {
        match service.handle().propose(Command::Order(goods?)).await {
            Ok(()) => println!("ordered"),
            Err(error) => println!("{error}"),
        }
    }
    service.shutdown().await;
    Ok(())
}
