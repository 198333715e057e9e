"""Commands that show or serve the whole swarm: `status`, `events`, `doctor`, `system`, `dashboard`, `docker-api` …."""
