"""Prints the Iceberg table that the sink writes, in the order of the changes."""

from pyiceberg.catalog import load_catalog

catalog = load_catalog("lake", type="sql", uri="postgresql+psycopg2://connect:connect-secret@localhost:5432/lake")
table = catalog.load_table("shop.order_changes")
for row in table.scan().to_arrow().sort_by("__lsn").to_pylist():
    print(row["__op"], row["id"], row["item"], row["quantity"])
