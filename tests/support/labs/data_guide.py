"""The titles of the manual's sections about data that more than one test runs."""

RESTORE, PASSWORD = "Get earlier data back", "Change a database's password"
UPGRADE = "Upgrade a database to a major version"
