//! Restores the bank with more shards, while transfers are in its outboxes.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use jraft_cluster::{BoxError, Cluster, ClusterClient, Replica, ShardState, Sharded};
use jraft_core::client::Api;
use jraft_core::store::Stored;
use jraft_core::{
    NodeOptions, RaftGroupBuilder, RaftGroupService, StartError, StoredHandle, block_on,
};
use jraft_tests::until;

use super::bank::{Bank, Command, Credit, Slots, bounds, read_outbox};
use super::{Site, TIMEOUT, list, sum};

const ACCOUNTS: u32 = 40;

/// The bank without the task that delivers its outbox. A query returns the outbox instead.
struct ManualDelivery;

impl Api for ManualDelivery {
    type Command = Command;
    type Reply = usize;
    type Query = Slots;
    type Answer = Vec<Credit>;
}

impl ShardState<Self> for ManualDelivery {
    type App = Stored<Bank>;

    async fn start(
        builder: RaftGroupBuilder,
    ) -> Result<RaftGroupService<StoredHandle<Bank>>, StartError> {
        builder.start_stored(Bank).await
    }
}

impl Sharded for ManualDelivery {
    type State = Self;
    type Api = Self;

    async fn query(replica: Replica<Self>, to: Slots) -> Result<Vec<Credit>, BoxError> {
        Ok(replica.read_local(move |db| read_outbox(db, to)).await??)
    }
}

/// The balances that the accounts must have once all transfers are delivered.
type Balances = BTreeMap<String, i64>;

fn account(number: u32) -> String {
    format!("account{}", number % ACCOUNTS)
}

fn transfer<P: Api<Command = Command>>(
    bank: &ClusterClient<P>,
    balances: &mut Balances,
    [from, to]: [String; 2],
    amount: u32,
) {
    *balances.entry(from.clone()).or_default() -= i64::from(amount);
    *balances.entry(to.clone()).or_default() += i64::from(amount);
    block_on(bank.shard_for(&from).propose(Command::Transfer { from, to, amount })).unwrap();
}

/// Replaces the processes of `site` with machines that deliver nothing.
fn restart_without_delivery(site: &mut Site) -> Vec<Cluster<ManualDelivery>> {
    let mut options = NodeOptions::default();
    options.runtime.wal_segment_bytes = 1 << 20;
    let mut starts = Vec::new();
    for index in 0..site.machines.len() {
        site.kill(index);
        let builder = Cluster::builder("bank", &site.machines[index].raft).options(options.clone());
        starts.push(builder.data_dir(site.path(index)).start::<ManualDelivery>());
    }
    block_on(try_join_all(starts)).unwrap()
}

/// Takes a backup in which each account has transfers in an outbox. Half of them have been received
/// but not confirmed.
fn back_up_with_outbox(site: &mut Site, balances: &mut Balances) -> String {
    let machines = restart_without_delivery(site);
    let bank = machines[0].with_timeout(TIMEOUT);
    for number in 0..3 * ACCOUNTS {
        transfer(&bank, balances, [account(number), account(number / 3)], number + 1);
    }
    for from in bank.shards() {
        for to in bank.shards() {
            let slots = bounds(&bank.topology().placement.slots(to.number()));
            let mut credits = block_on(from.query(slots)).unwrap();
            credits.truncate(credits.len() / 2);
            block_on(to.propose(Command::Receive { credits })).unwrap();
        }
    }

    let dir = site.path("backup");
    block_on(machines[0].admin().backup(&dir)).unwrap();
    block_on(try_join_all(machines.into_iter().map(Cluster::shutdown))).unwrap();
    dir
}

/// Pays each account, and checks all balances.
fn pay_and_check(site: &Site, balances: &mut Balances) {
    let bank = site.connect(0);
    for number in 0..ACCOUNTS {
        transfer(&bank, balances, ["cash".into(), account(number)], 1000);
    }
    let is_delivered = |(name, balance): (&String, &i64)| {
        block_on(bank.shard_for(name).query(name.clone())).unwrap() == *balance
    };
    until("the outboxes are delivered", TIMEOUT, || balances.iter().all(is_delivered));
    for (name, balance) in balances {
        assert_eq!(sum(&bank, name), *balance, "{name} must exist in only one shard");
    }
    assert_eq!(sum(&bank, "*"), 0);
}

#[test]
#[ignore = "starts real processes"]
fn one_shard_becomes_four_and_then_sixteen_with_transfers_in_outbox() {
    let mut site = Site::new(&[""]);
    site.admin("init --shards=1 --machines=1 --replace-after=1h");
    let mut balances = Balances::new();
    pay_and_check(&site, &mut balances);

    for (shards, options, replace_after) in [(4, "", 3600), (16, " --replace-after=2h", 7200)] {
        let dir = back_up_with_outbox(&mut site, &mut balances);
        let target = Site::new(&[""; 3]);
        target.admin(&format!("restore {dir} --shards={shards}{options}"));
        site = target;
        let status = site.wait_until_balanced(3);
        assert_eq!(list(&status["cluster"]["groups"]).len(), shards + 1);
        assert_eq!(status["cluster"]["settings"]["replace_after"]["secs"], replace_after);
        pay_and_check(&site, &mut balances);
    }
}
