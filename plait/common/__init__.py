"""Small helpers without a concept of their own. They import nothing else of Plait."""
