"""Limits of the Kafka gateway, in addition to those of every listener."""

from typing import Final

REQUEST_BYTES_MAX: Final = 100 * 1024 * 1024
"""Maximum size of a request, as in Kafka."""
LOGIN_BYTES_MAX: Final = 16 * 1024
"""Maximum input before the client has logged in."""
ELEMENTS_MAX: Final = 200_000
"""Maximum array elements and tagged fields in one request, which bounds the time and memory to decode it."""
PACED_REQUEST_BYTES: Final = 8 * 1024
"""Size from which a request other than Produce takes turns with the node's other large requests."""
HEADER_TAGS_MAX: Final = 16
"""Maximum tagged fields in a request header."""
HELD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Bytes of unanswered requests per connection above which reading pauses."""
REQUESTS_MAX: Final = 1_024
"""Unanswered requests per connection above which reading pauses."""
MESSAGE_CHARACTERS_MAX: Final = 2_000
"""Maximum length of an error message in a response."""
