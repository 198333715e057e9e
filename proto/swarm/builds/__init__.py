"""What clients and nodes both need for builds: `patterns` chooses files, and `urls` recognizes remote sources."""
