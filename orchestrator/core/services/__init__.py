"""The rules for services: how a spec may change, and whether a change has failed or succeeded. Pure.

`changes` builds every change of a spec, and `gate` checks it. `verdicts` decides whether the update has failed. This
package lies below the controllers, because an automatic rollback follows the same rules as a user's command.
"""
