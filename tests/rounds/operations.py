"""All operations, by name."""

from tests.rounds import catalogue, consuming, publishing, transactions
from tests.rounds.measure import Operation

OPERATIONS = {
    each.name: each
    for module in (publishing, consuming, transactions, catalogue)
    for each in vars(module).values()
    if isinstance(each, Operation)
}
