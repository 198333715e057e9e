"""What cluster tests do in a lab, and smaller labs that have only networks or a container runtime."""
