INSERT INTO books VALUES ('3', 'Fables', NULL);
