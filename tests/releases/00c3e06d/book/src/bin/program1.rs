use jraft_core::{ApplyContext, ApplyError, Error, RaftGroupService, StoredApp};
use jraft_db::sqlite::{Sqlite, Transaction};

struct Notes;

impl StoredApp for Notes {
    type Store = Sqlite;
    type Command = String;
    type Reply = i64;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 1 {
            db.execute_batch("CREATE TABLE notes(text TEXT UNIQUE, at DEFAULT CURRENT_TIMESTAMP)")?;
        }
        Ok(())
    }

    /// Runs only on the leader. An error undoes the command, and is returned to its caller.
    fn apply(&self, db: &Transaction, _: &ApplyContext, text: String) -> Result<i64, ApplyError> {
        let insert = "INSERT INTO notes(text) VALUES(?1) RETURNING rowid";
        Ok(db.query_row(insert, [text], |row| row.get(0))?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let service = RaftGroupService::builder("notes", "127.0.0.1:8081")
        .initial_conf("127.0.0.1:8081")
        .data_dir("data/notes")
        .start_stored(Notes)
        .await?;
    match service.handle().propose("buy tea".to_owned()).await {
        Err(Error::Command(why)) => println!("nothing changed: {why}"),
        result => println!("saved note {}", result?),
    }
    Ok(service.shutdown().await?)
}
