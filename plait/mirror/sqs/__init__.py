"""Mirrors SQS queues, with boto3."""
