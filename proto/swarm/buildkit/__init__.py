"""BuildKit's protocol, as far as we speak it. Names and numbers are BuildKit's, because they are what goes over the wire.

* `control` and `gateway`: a client has the engine build an image.
* `session`, `secrets`, `ssh` and `upload`: the engine asks the client for files, logins, secrets and its SSH agent.
"""
