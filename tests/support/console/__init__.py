"""The dashboard without a browser or a lab."""
