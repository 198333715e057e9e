"""The manager's side of users: their rights, their credentials, and their logins. See docs/guides/users.md."""
