"""The programs that launch a sandbox (a restricted container), and that fetch a Git repository from within it.

They start anew for each poll of a repository, so they import few modules.

Begin with `launching`, which runs the container, and `fetching`, which polls a repository from within it."""
