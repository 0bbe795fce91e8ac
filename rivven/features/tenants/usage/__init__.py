"""Measures what each tenant uses, and shares the processor between tenants."""
