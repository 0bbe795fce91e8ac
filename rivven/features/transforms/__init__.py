"""The broker's side of transforms: deployments, Wasm modules and their permissions."""
