"""What tests share. Nothing here imports a test, and tests import only from here and from the programs beside them.

| package | subject |
| --- | --- |
| `agents` | a node's agent in the test's process, and the fakes of its host |
| `managers` | the API, the dispatcher and the store without a network; managers as processes |
| `cli` | `swarmctl` in the test's process |
| `docker_api` | clients and requests for Docker's API |
| `raft` | real members of the replicated log |
| `images`, `volumes`, `https`, `monitoring` | inputs, servers and clients for these features |
| `simulations` | the worlds on a virtual clock |
| `labs` | what cluster tests do in a lab; the module `lab` has the lab itself |
| `servers`, `machines` | Debian servers in namespaces, and under emulation |
| `like_docker`, `compatibility` | comparisons with a real Docker, and with the previous release |

The modules beside these packages are single tools. Most tests need `waiting`, `clock` or `virtual_time`.
Others run a real program, such as `gitea` or `s3`, or cause a fault, such as `slow_link` or `loop_disks`.
"""
