"""Takes a change of a stack to production: from a push or a `stack deploy` to a release that serves or is rolled back.

Each package may import only those below it:

    sources     follows Git repositories, and makes a request of each push
    requests    numbers each deployment and rollback, and decides whether it is rehearsed, held for approval or released
    clones      copies stacks with their data, and rehearses a release in such a clone
    releases    writes the objects of a release, judges it, and rolls it back

Begin with `requests.deploying.deploy`, which every deployment passes. Delivery only writes services and other objects to
the store. The controllers and the scheduler then run them, and never import this package.
"""
