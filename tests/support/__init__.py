"""What tests share. No module may import from the directories with tests, and ruff checks that.

| package | subject |
| --- | --- |
| `agents` | a node's agent in the test's process, and the fakes of its host |
| `managers` | the API, the dispatcher and the store without a network; managers as processes |
| `cli` | `swarmctl` in the test's process |
| `console` | the dashboard without a browser |
| `snapshots` | stored objects, as inputs for pure decisions |
| `docker_api` | clients and requests for Docker's API |
| `raft` | real members of the replicated log |
| `stacks`, `images`, `volumes`, `https`, `monitoring` | inputs, servers and clients for these features |
| `simulations` | the worlds on a virtual clock |
| `labs` | what cluster tests do in a lab; the module `lab` has the lab itself |
| `servers`, `machines` | Debian servers in namespaces, and under emulation |
| `like_docker`, `compatibility` | comparisons with a real Docker, and with the previous release |

A test that imports a fixture names it in `__all__`, so that ruff keeps the import.

The modules beside these packages are single tools. Most tests need `waiting`, `clock` or `virtual_time`.
Others run a real program, such as `gitea` or `s3`, or cause a fault, such as `slow_link` or `loop_disks`.
"""
