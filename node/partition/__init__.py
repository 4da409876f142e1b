"""The partition actor: a replica, its leader role, and their request handlers and background tasks."""
