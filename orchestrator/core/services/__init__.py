"""The rules for services: how a spec may change, and whether a change has failed or succeeded. Pure.

`changes` builds every change of a spec, and `gate` checks it. `verdicts` decides whether the update has failed. Both the
API and the controllers use this package, because an automatic rollback follows the same rules as a user's command.
"""
