"""Messages as the application sees them: values, delivery options and leases."""

from plait.client.messages.types import Leased as Leased
from plait.client.messages.types import Message as Message
from plait.client.messages.types import Received as Received
