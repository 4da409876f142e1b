"""`plait mirror`: a client process that copies between Plait and another broker."""
