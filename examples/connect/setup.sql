-- Run this as a superuser. It creates the connectors' user, the source database, and one for Iceberg's catalog.
CREATE ROLE connect LOGIN REPLICATION PASSWORD 'connect-secret';
CREATE DATABASE shop OWNER connect;
CREATE DATABASE lake OWNER connect;

\connect shop
-- Only the owner of a table may add it to a publication, as Debezium does.
SET ROLE connect;
CREATE TABLE orders (id integer PRIMARY KEY, item text NOT NULL, quantity integer NOT NULL);
-- By default, PostgreSQL logs only the key of a deleted row.
ALTER TABLE orders REPLICA IDENTITY FULL;
INSERT INTO orders VALUES (1, 'apples', 3);
