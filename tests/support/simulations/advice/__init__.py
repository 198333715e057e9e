"""Follows the advice that `status` prints in a simulated world."""
