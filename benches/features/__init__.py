"""What each feature costs beside a peer or a floor. `rows.py` has the method, and each area has a module."""
