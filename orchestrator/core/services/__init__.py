"""The rules for services: how a spec may change, and whether a change has failed or served. Pure.

Every change of a spec is made in `changes`, and passes `gate`. `verdicts` judges it. This package lies below the
controllers, because an automatic rollback follows the same rules as a user's command.
"""
