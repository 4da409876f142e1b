"""The file of `plait apply` and `plait export`, which has the definitions of all protocols."""
