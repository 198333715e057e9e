"""Translates between our protobuf messages and Docker's JSON and flags. No I/O; imports only `swarm`.

* Specs: `table` lists the settings of services and containers, and `parts` and `container_parts` convert their values.
  `service_spec`, `container_spec` and `swarm_specs` read whole requests. `run_settings` and `mount_syntax` read flags.
  `service_updates` keeps what a client has not changed.
* Objects: `containers` (tasks and standalone containers alike), `usage`, `exec`, `files`, `images`, `networks`, `volumes`,
  `events`, `info` and `swarm_objects`.
* Formats: `loose` parses JSON as Go does; `times`, `credentials`, and `buildkit` for builds.
"""
