"""The worlds of the simulations. They run the product's code against models, on a virtual clock."""
