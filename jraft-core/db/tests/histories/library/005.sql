-- Rebuilds a parent table by renaming the old one. The foreign key of `loans` follows the rename,
-- so it refers to a missing table until the next migration.
ALTER TABLE books RENAME TO old_books;
CREATE TABLE books (isbn TEXT PRIMARY KEY, title TEXT NOT NULL, data TEXT) STRICT;
INSERT INTO books SELECT * FROM old_books ORDER BY isbn;
DROP TABLE old_books;
