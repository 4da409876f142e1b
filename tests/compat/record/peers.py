"""Print one sample of each frame and RPC that three released nodes exchange, and the release's field orders."""

import json
import sys
from pathlib import Path

import cbor2

from node.routing.rpc_server import RpcServer
from replication.peers import protocol
from tests.compat import internals, scenario
from tests.compat.processes import Version
from tests.compat.three_nodes import three_nodes


def capture(path: str) -> None:
    """Make this broker process append its peer traffic to a file."""
    seal, encode_handshake, serve = protocol.seal, protocol.encode_handshake, RpcServer._serve

    def save(section, name, data):
        with open(path, "a") as file:
            file.write(json.dumps([section, name, data.hex()]) + "\n")

    def saving_seal(kind, words, parts=()):
        frame = seal(kind, words, parts)
        if kind == protocol.CONTROL_FRAME and len(frame) < 2000:
            for row in words[1:]:
                save("frames", f"raft message {row[0]}" + " with entries" * bool(row[0] == 3 and row[-1]), frame)
        return frame

    def saving_encode_handshake(word):
        if word[0] in (protocol.HELLO, protocol.WELCOME):
            save("frames", f"handshake {word[0]}", encode_handshake(word))
        return encode_handshake(word)

    def saving_serve(self, node, head, payload):
        def on_result(done):
            if done.error is None and 0 < head[0] < 100:
                fields, parts = done.result()
                save("rpcs", str(head[0]), cbor2.dumps([[head[2:], bytes(payload)], [fields, b"".join(parts)]]))

        promise = serve(self, node, head, payload)
        promise.then(on_result)
        return promise

    RpcServer._serve = saving_serve
    for name, module in list(sys.modules.items()):
        if name.startswith("replication.peers."):
            for original, replacement in ((seal, saving_seal), (encode_handshake, saving_encode_handshake)):
                if vars(module).get(original.__name__) is original:
                    setattr(module, original.__name__, replacement)


def record(folder: Path) -> dict:
    traffic = folder / "traffic"
    prelude = f"from tests.compat.record.peers import capture; capture({str(traffic)!r})"
    with three_nodes(Version(folder, prelude=prelude), folder) as brokers:
        for number, broker in enumerate(brokers[:2]):
            with scenario.client_of(broker.address, f"node{number}") as client:
                scenario.populate(client)
                scenario.check(client)
        brokers[0].stop()
    found = {"frames": {}, "rpcs": {}}
    for line in sorted(traffic.read_text().splitlines(), key=len):
        section, name, data = json.loads(line)
        if section == "rpcs" or name not in found[section]:  # the fullest RPC and the shortest frame
            found[section][name] = data
    return found | {"field orders": internals.field_orders(), "field names": internals.field_names()}


if __name__ == "__main__":
    print(json.dumps(record(Path(sys.argv[1]))))
