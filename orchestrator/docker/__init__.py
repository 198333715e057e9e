"""Docker's words, so that Docker's programs and a swarm understand each other.

`table` has all settings of services and containers, `parts` and `container_parts` say how each value is written.
`service_spec` and `container_spec` translate whole specs in both directions, `containers` shows single containers, and
`loose` reads JSON as Docker does.
"""
