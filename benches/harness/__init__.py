"""What the scenarios share: brokers, clients, loads, measurements and reports."""
