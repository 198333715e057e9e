"""What each release has stored, so that tests can open it with today's code. `make` runs a release and writes its archive.

`level-N.tar.xz` holds:

    m1/, w1/      the state directories of the manager and of a worker, without images and logs
    snapshot      from `swarm snapshot save`; it has the same objects as the manager's log
    backups/      restic's repositories of the volume `orders` and of the swarm's state; from level 4 on
    objects.json  every object, by kind and id, as the release's own code read it from the snapshot
    listed.json   what the release's own client listed

`monitoring-10.yaml.xz` is the stack that `monitoring enable` deployed at level 10.
`locks-11` has the libraries of level 11. All releases up to that one run with these, on the system's Python.

`story` says what is in the swarm. All keys and passwords belong to a lab that existed for a minute, and protect nothing.
Never make an archive again after its release: it stands for data that users have.
"""
