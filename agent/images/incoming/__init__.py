"""Pulls images from registries. `puller` chooses between our client and buildah, and `download` is a pull by our client."""
