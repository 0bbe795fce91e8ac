apiVersion: v2
name: rivven
description: Rivven, a log broker that speaks the Kafka protocol, as one node or a cluster
version: 0.11.0
appVersion: 0.11.0
