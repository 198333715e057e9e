"""Commands for standalone containers (`run`, `ps`, `stop` …), and those that also work on tasks (`exec`, `cp`, `stats` …)."""
