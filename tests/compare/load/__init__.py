"""The client process. It runs beside the installed wheel, so it imports nothing else from the checkout."""
