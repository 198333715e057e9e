"""The gRPC services for users. `orchestrator.identity.users` makes their decisions."""
