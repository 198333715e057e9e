"""Makes the records of the audit log. `orchestrator.core.store.audit` keeps them."""
