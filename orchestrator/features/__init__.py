"""What the manager builds on its core. These packages read and write the store, and the core knows nothing of them.

A package may import only those below it.

    delivery/         takes a change of a stack to production: Git, requests, rehearsals, releases
    notifications/    sends problems to a webhook
    forecast/         says what the loss of some nodes would break
    findings/         finds all problems, for status, dashboards, metrics and notifications
    https/            the certificates of routes: the internal CA, ACME orders
"""
