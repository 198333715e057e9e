"""The gRPC services for users. `orchestrator.core.identity.users` makes their decisions."""
