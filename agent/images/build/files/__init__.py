"""The files of build steps: what COPY and ADD read and write, and where remote sources come from.

* `sources` lists what a COPY reads. `digests` hashes that list, and `copying` writes it, so the two cannot disagree.
* `writing` creates files, for `copying` and for `unpacking` (archives of ADD). `attributes` reads --chown and --chmod.
* `remote` downloads, `git` checks out, and `authorization` finds the credentials for both.
* `ignoring` applies the ignore file to a context that arrived whole, and `dockerfiles` finds its Dockerfile.

Images and contexts may contain any links. Each path is therefore resolved inside its own root before it is used (`roots`),
and no system call follows a link. That is safe because no other process writes to these trees meanwhile.

Of `agent.images.build`, this package imports only `graph` and `client`.

COPY runs in a thread, because a new process takes longer than most copies. ADD unpacks in a process, which can be limited.
"""
