"""What test_reply_to.py shares with other tests."""

REPLY_TO = "amq.rabbitmq.reply-to"
