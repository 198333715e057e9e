"""Translates Kubernetes manifests into one Compose document. Pure.

`translation` is the entry point. All modules read the manifests through `fields.Field`, which reports what nobody has read.
They write plain Compose keys, so `loading` and `converting` check the result like any other file, with the manifests' lines.
"""
