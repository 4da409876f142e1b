"""RabbitMQ's definitions, for its management API and for `plait import rabbitmq`.

Begin with `importer.Importer.run`, which imports a parsed file. `accounts` translates users and permissions.
"""
