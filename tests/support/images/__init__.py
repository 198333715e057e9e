"""Images, builds, registries and signatures."""
