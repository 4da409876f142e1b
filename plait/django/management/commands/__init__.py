"""The commands that `plait.django` adds to manage.py."""
