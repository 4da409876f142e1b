"""All partition and coordinator RPCs, by wire number. node/routing/messages.py takes 0, 100 and 101."""

from node.rpc.base import DECLARED
from replication.runtime.modules import import_all

import_all("node.rpc")
RPC_TYPES = DECLARED
