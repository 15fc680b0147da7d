INSERT INTO readers(name) VALUES ('Barbara');
INSERT OR IGNORE INTO tags(name) VALUES ('old'), ('maps');
