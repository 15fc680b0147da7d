-- Fills columns with random numbers, with the program's own function, and from JSON.
UPDATE readers SET card = lower(hex(randomblob(16))) || substr('89ab', abs(random()) % 4 + 1, 1);
CREATE UNIQUE INDEX cards ON readers (card) WHERE card != "";
UPDATE books SET title = tidy(title, 'nfc'), details = json_set(details, '$.format', 'paper');
CREATE TABLE tags (name TEXT PRIMARY KEY, uses INT NOT NULL DEFAULT 1);
WITH used AS (SELECT value FROM books, json_each(details, '$.tags'))
INSERT INTO tags(name) SELECT value FROM used WHERE true ON CONFLICT DO UPDATE SET uses = uses + 1;
ALTER TABLE books RENAME COLUMN details TO "data";
ALTER TABLE books DROP COLUMN cover;
