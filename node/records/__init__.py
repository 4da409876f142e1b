"""Log entry encoding, and the decoding, validation and filtering of record batches."""
