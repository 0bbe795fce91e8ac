"""Records over HTTP: three stateless routes that produce and read with the rights of their caller."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.features.rest.batches", "posted_batches", "halve_batch")
register_jobs("rivven.features.rest.page", "render_page")
