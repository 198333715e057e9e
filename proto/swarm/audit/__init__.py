"""Makes the records of the audit log. `orchestrator.store.audit` keeps them."""
