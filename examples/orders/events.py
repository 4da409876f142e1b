"""The events of the topic `orders`. Each has its order's id as its key, so a handler gets them in order."""

from dataclasses import dataclass
from typing import Literal


@dataclass
class OrderEvent:
    kind: Literal["placed", "cancelled"]
    order_id: int
    item: str
    cents: int
