"""One module for each thing that is measured. `catalogue.py` lists the rows of the result table."""
