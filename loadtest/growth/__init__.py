"""Measures how the cost of each feature grows with an input of ten times the usual size."""
