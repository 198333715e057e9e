"""The Dockerfiles and inputs that both builders get, and a description of the images that they build."""
