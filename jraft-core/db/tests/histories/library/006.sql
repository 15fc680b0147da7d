-- Repairs that foreign key, and adds a constraint with a date function. The last statement has no
-- semicolon.
CREATE TABLE loans_new (
  reader INT NOT NULL REFERENCES readers (id) ON DELETE CASCADE,
  book TEXT NOT NULL REFERENCES books (isbn),
  due TEXT CHECK (due IS NULL OR datetime(due) >= datetime('2024-01-01'))
) STRICT;
INSERT INTO loans_new SELECT * FROM loans;
DROP TABLE loans;
ALTER TABLE loans_new RENAME TO loans;
CREATE INDEX loans_by_due ON loans (due DESC)
