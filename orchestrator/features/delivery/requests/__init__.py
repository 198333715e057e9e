"""Every change of a stack passes through this package on its way to production.

Each deployment, push, image update and rollback is a numbered *request* of its stack. `states` says how a request changes
its stage, and `ledger` holds the requests of one stack. `deploying` and `rollbacks` begin requests, and `approval` decides
whether a request becomes a release or waits for a user. Only `keeping` does I/O.
"""
