"""The one way from a change to production.

Each deployment, push, image update and rollback is a numbered request of its stack. `states` says how one moves, and a
`ledger` holds those of a stack. `deploying` and `rollbacks` begin them, and `approval` decides whether one may be released.
Only `keeping` does I/O.
"""
