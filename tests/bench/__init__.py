"""Measurements: what `./dev bench` runs. Figures are reported side by side as medians and ratios, never asserted."""
