"""Verifies cosign's signatures of images. `finding` reads them from a registry, and a child process checks them."""
