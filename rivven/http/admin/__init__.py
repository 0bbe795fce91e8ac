"""The Admin API offers over HTTP what Kafka has no API for.

Each route is declared as a `routes.Route`, also called a row of the route table. It states the permission
that it needs, and the gate (`api.authorization_gate`), which authorises Kafka requests too, enforces it.

This folder has the framework. The routes are in its packages, by subject.
"""
