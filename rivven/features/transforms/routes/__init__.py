"""The Admin API's routes for transforms and Wasm modules."""
