"""A backend for Django's Tasks framework, and the `plait_worker` management command."""
