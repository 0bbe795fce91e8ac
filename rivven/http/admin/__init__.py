"""The Admin API offers over HTTP what Kafka has no API for. Every route is a row of one table. A row states
its permission, and the gate enforces it."""
