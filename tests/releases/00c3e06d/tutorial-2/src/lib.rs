use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::{Sqlite, Transaction, View, rusqlite};

/// A change to the notes of one user.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct Command {
    pub user: String,
    pub action: Action,
}

#[derive(serde::Serialize, serde::Deserialize)]
pub enum Action {
    Add(String),
    Finish(String), // New.
}

#[derive(Default)]
pub struct Notes;

impl StoredApp for Notes {
    type Store = Sqlite;
    type Command = Command;
    type Reply = usize; // the number of changed notes

    // New. The default is 1.
    const VERSION: u32 = 2;

    // New: one step for each version. A new database runs all steps, in order.
    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        db.execute_batch(match version {
            1 => "CREATE TABLE notes(user TEXT, text TEXT, UNIQUE(user, text))",
            2 => "ALTER TABLE notes ADD COLUMN done INT NOT NULL DEFAULT 0",
            _ => return Err(format!("there is no migration to version {version}").into()),
        })?;
        Ok(())
    }

    // New: the group rejects a command until it has reached this version.
    fn required_version(command: &Command) -> u32 {
        match command.action {
            Action::Add(_) => 1,
            Action::Finish(_) => 2,
        }
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, command: Command) -> Result<usize, ApplyError> {
        let (sql, text) = match command.action {
            Action::Add(text) => ("INSERT INTO notes(user, text) VALUES(?1, ?2)", text),
            // New.
            Action::Finish(text) => ("UPDATE notes SET done = 1 WHERE user = ?1 AND text = ?2", text),
        };
        Ok(db.execute(sql, (command.user, text))?)
    }
}

/// Returns the notes of a user, one per line.
pub fn list(db: &View, user: &str) -> rusqlite::Result<String> {
    // New: this query must not name `done`, because it also runs before the migration.
    let mut query = db.prepare("SELECT * FROM notes WHERE user = ?1 ORDER BY text")?;
    let lines = query.query_map([user], |row| {
        let text: String = row.get("text")?;
        let is_done = row.get("done").unwrap_or(false);
        Ok(if is_done { format!("{text} (done)\n") } else { format!("{text}\n") })
    })?;
    lines.collect()
}
use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};

/// The messages between a caller and a shard.
impl jraft_core::client::Api for Notes {
    type Command = Command;
    type Reply = usize;
    type Query = String; // a user
    type Answer = String; // the notes of that user
}

impl Sharded for Notes {
    type State = InDatabase;
    type Api = Self;

    // The library calls this on a replica that has all acknowledged writes.
    async fn query(replica: Replica<Self>, user: String) -> Result<String, BoxError> {
        Ok(replica.read_local(move |db| list(db, &user)).await??)
    }
}
