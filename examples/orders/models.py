"""The messages that the service and the workers share."""

from dataclasses import dataclass


@dataclass
class Order:
    id: int
    item: str


@dataclass
class Invoice:
    order_id: int
