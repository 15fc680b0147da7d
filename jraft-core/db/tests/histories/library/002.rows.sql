INSERT INTO readers(name) VALUES ('Linus');
INSERT INTO loans VALUES (last_insert_rowid(), '1', '2024-04-01 09:30:00');
