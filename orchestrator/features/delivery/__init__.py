"""Takes a change of a stack to production: from a push or a `stack deploy` to a release that succeeds or is rolled back.

A *release* is a numbered state of a whole stack. A *clone* is an isolated stack that starts with the data of another one.
A *rehearsal* tries a release and its rollback on a clone, before production gets the release.

Each package may import only those below it:

    sources     follows Git repositories, and makes a request of each push
    requests    numbers each deployment and rollback, and decides whether it is rehearsed, held for approval or released
    clones      copies stacks with their data, and rehearses a release in such a clone
    releases    writes the objects of a release, judges it, and rolls it back

Start reading at `requests.deploying.deploy`, which handles every deployment. This package only writes services and other
objects to the store. The controllers and the scheduler then run them, and never import this package.
"""
