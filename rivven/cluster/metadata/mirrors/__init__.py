"""The metadata families of bridges and their mirror topics. Every node must be able to apply them."""
