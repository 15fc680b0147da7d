-- Defaults and a trigger that read the clock, a preset counter, and a pragma in a script that
-- controls its own transaction.
PRAGMA foreign_keys = ON;
BEGIN;
CREATE TABLE readers (
  id INTEGER PRIMARY KEY AUTOINCREMENT, -- a comment inside a definition
  name TEXT NOT NULL UNIQUE,
  kind TEXT NOT NULL CHECK (kind IN ('adult', 'child')) DEFAULT 'adult',
  joined TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
  changed INT NOT NULL DEFAULT (strftime('%s', 'now'))
);
INSERT INTO sqlite_sequence(name, seq) VALUES ('readers', 100);
CREATE TABLE `books` (isbn TEXT PRIMARY KEY, title TEXT NOT NULL, details TEXT, cover BLOB);
CREATE TABLE loans (
  reader INT NOT NULL REFERENCES readers (id) ON DELETE CASCADE,
  book TEXT NOT NULL REFERENCES books (isbn),
  due TEXT
);
CREATE TRIGGER reader_changed AFTER UPDATE OF name ON readers
BEGIN
  UPDATE readers SET changed = strftime('%s', 'now') WHERE id = old.id;
END;
COMMIT;
