INSERT INTO loans VALUES (101, '3', '2024-05-01 12:00:00');
DELETE FROM readers WHERE name = 'Émile';
