INSERT INTO readers(name) VALUES ('Ada'), ('Émile'), ('Grace');
INSERT INTO books VALUES ('1', 'Sonnets', '{"pages":80,"tags":["old","verse"]}', x'00ff');
INSERT INTO books VALUES ('2', 'Atlas', '{"pages":300,"tags":[]}', NULL);
INSERT INTO loans VALUES (101, '1', '2024-03-01 10:00:00'), (102, '2', NULL), (103, '2', NULL);
DELETE FROM readers WHERE name = 'Grace';
