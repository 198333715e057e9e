"""The client's side of logins: finds and verifies the swarm, gets a certificate, and renews it."""
