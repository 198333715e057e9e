"""Compose files, Kubernetes manifests and repositories, and the plans that deploy them."""
