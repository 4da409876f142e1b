"""Names, settings, feature levels and catalogue commands."""
