-- Rebuilds a parent table under a new name. With foreign keys on, the DROP would delete the loans.
-- There is no rollback for this step.
PRAGMA foreign_keys=OFF;
BEGIN;
CREATE TABLE readers_new (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  name TEXT NOT NULL COLLATE NOCASE UNIQUE,
  card TEXT NOT NULL DEFAULT "",
  joined TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
  changed INT NOT NULL DEFAULT (unixepoch())
);
INSERT INTO readers_new(id, name, joined, changed) SELECT id, name, joined, changed FROM readers;
DROP TABLE readers;
ALTER TABLE readers_new RENAME TO readers;
PRAGMA foreign_key_check;
COMMIT;
PRAGMA foreign_keys=ON;
