apiVersion: v2
name: plait
description: A distributed message broker for Kafka, RabbitMQ, SQS and Redis Streams clients
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.28.0-0"
