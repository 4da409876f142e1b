"""The formats that backup and restore commands share with the broker."""
