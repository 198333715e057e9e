"""The programs that launch a sandbox, and that fetch in it. They start for each poll, so they import little."""
