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
}

#[derive(Default)]
pub struct Notes;

impl StoredApp for Notes {
    type Store = Sqlite;
    type Command = Command;
    type Reply = usize; // the number of changed notes

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        db.execute_batch("CREATE TABLE notes(user TEXT, text TEXT, UNIQUE(user, text))")?;
        Ok(())
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, command: Command) -> Result<usize, ApplyError> {
        let (sql, text) = match command.action {
            Action::Add(text) => ("INSERT INTO notes(user, text) VALUES(?1, ?2)", text),
        };
        Ok(db.execute(sql, (command.user, text))?)
    }
}

/// Returns the notes of a user, one per line.
pub fn list(db: &View, user: &str) -> rusqlite::Result<String> {
    let mut query = db.prepare("SELECT text FROM notes WHERE user = ?1 ORDER BY text")?;
    let lines = query.query_map([user], |row| {
        let text: String = row.get("text")?;
        Ok(format!("{text}\n"))
    })?;
    lines.collect()
}
