"""The programs that launch a sandbox, and that fetch in it. They start for each poll, so they import little.

Begin with `launching`, which runs the container, and `fetching`, which polls a repository from within it."""
