"""The manager's features on top of `orchestrator.core`. They read and write the store, and the core does not import them.

A package in this list may import only the packages listed after it.

    delivery/         takes a change of a stack to production: Git, requests, rehearsals, releases
    notifications/    sends problems to a webhook
    forecast/         says what the loss of some nodes would break
    findings/         finds all problems, for status, dashboards, metrics and notifications
    https/            the certificates of routes: the internal CA, ACME orders
"""
