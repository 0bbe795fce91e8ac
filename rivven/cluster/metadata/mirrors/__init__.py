"""The parts of the metadata that hold bridges and their mirror topics. Every node must be able to apply
them.
"""
