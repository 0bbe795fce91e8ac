"""One folder for each feature. Only the composition root imports them, and each has a README."""
