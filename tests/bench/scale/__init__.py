"""Large swarms on one machine: real managers (`swarm`), simulated hosts (`hosts`), and what is measured (`table`)."""
