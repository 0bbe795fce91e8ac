"""`rivven transform`: deploys and tests Wasm transforms."""
