"""Tests of rights that span the gRPC API, Docker's API and the dashboard, so they mirror no package."""
